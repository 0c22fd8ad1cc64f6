// A shop: `shop PACKAGE DATABASE` places one order for each customer on standard input.
import { createInterface } from "node:readline";
import { connect } from "rookery";

const STOCK = 1_000_000;
const client = connect(process.argv[2]);
const shop = client.database(process.argv[3]);
await shop.put("products/tea", { stock: STOCK });
const feed = await shop.watch({ collection: "Orders", fromStart: true }).open();

let placed = 0;
const events = new Set<string>();
for await (const customer of createInterface({ input: process.stdin })) {
  await shop.transaction(async (tx) => {
    const tea = await tx.get<{ stock: number }>("products/tea");
    if (!tea?.data.stock) throw new Error("the tea is sold out");
    tx.put(tea.id, { stock: tea.data.stock - 1 });
    tx.put("orders/", { customer }, { collection: "Orders" });
  });
  placed++;
  const { id } = (await feed.next())!;
  events.add(id);
  console.log(`new order ${id}`);
}

const tea = await shop.get<{ stock: number }>("products/tea");
console.log(`orders placed ${placed}, stock taken ${STOCK - tea!.data.stock}, feed events ${events.size}`);
client.close();
