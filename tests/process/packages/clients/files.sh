publish() {
  echo "$1" >version
  head -c 1M /dev/urandom >filler
  tar cf "$ROOT/demo-$1.tar" version filler
  echo "demo-$1.tar" >>"$ROOT/releases"
}

# The list still names the file, as a lock file would. The loss of all versions would be most of the origin, which counts as an outage.
remove() { rm "$ROOT/$(tail -1 "$ROOT/releases")"; }

get() { curl --silent --show-error --user "ci:$TOKEN" "$URL/$1" "${@:2}"; }

with_curl() {
  local latest
  latest=$(get releases --fail | grep demo | tail -1)
  get "$latest" --fail --output demo.tar
  tar xOf demo.tar version
}

# Like many installers, this looks for an optional file first, and takes only 404 to mean that there is none.
with_curl_probe() {
  [ "$(get overrides --output /dev/null --write-out '%{http_code}')" = 404 ]
  with_curl
}
