// The accounts of src/bank.rs as a virtual object of Restate.
import { createServer } from "node:http";
import * as restate from "@restatedev/restate-sdk";

let open = 0;

async function add(context, amount) {
  const balance = ((await context.get("balance")) ?? 0) + amount;
  context.set("balance", balance);
  return balance;
}

const account = restate.object({
  name: "account",
  handlers: {
    deposit: (context) => add(context, 1),
    transfer: (context, to) => {
      context.objectSendClient(account, String(to)).credit();
      open += 1;
      return add(context, -1);
    },
    credit: (context) => {
      open -= 1;
      return add(context, 1);
    },
  },
});

await restate.serve({ services: [account], port: 9080 });
createServer((_, response) => response.end(String(open))).listen(9081, "127.0.0.1");
