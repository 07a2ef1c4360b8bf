-- Requests of wrk to random accounts. Arguments: the handler, "keyed" or "plain", the number of accounts, a seed, and perhaps a body.
function init(args)
  handler = args[1]
  is_keyed = args[2] == "keyed"
  accounts = tonumber(args[3])
  seed = args[4]
  body = args[5]
  count = 0
  math.randomseed(tonumber(seed))
end

function request()
  count = count + 1
  local headers = { ["content-type"] = "application/json" }
  if is_keyed then
    headers["idempotency-key"] = seed .. "-" .. count
  end
  return wrk.format("POST", "/account/" .. math.random(accounts) .. "/" .. handler, headers, body or tostring(math.random(accounts)))
end
