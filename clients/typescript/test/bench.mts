// Compares the library with raw grpc-js calls to the leader. Fails if it costs more than 15%. Usage: bench PACKAGE

import { randomUUID } from "node:crypto";
import { credentials, type Metadata, type requestCallback } from "@grpc/grpc-js";
import { connect } from "rookery";
import * as proto from "rookery/proto/document/v1/document";
import { RequestHeaders } from "../dist/connection.js";

const OVERHEAD_MAX = 0.15;
const ROUNDS = 41;
const CALLS_PER_ROUND = 160;
const ORDER = { customer: "companies/1", total: 12.5, lines: Array(10).fill({ product: "products/1", quantity: 2 }) };

const client = connect(process.argv[2]);
const db = await client.createDatabase(`bench-${randomUUID()}`);
await db.put("orders/0", ORDER);
const { node } = await db.statistics();
const leader = (await client.topology()).nodes.find(({ name }) => name === node)!.clientAddress;
// The stub shares the connection, so that both sides have the same channel options.
const channelOverride = client.with({ onlyAddress: leader }).channel();
const stub = new proto.DocumentServiceClient(leader, credentials.createInsecure(), { channelOverride });
// It also uses the library's class for headers. With the default one, gzip would make the raw calls slower.
const send = <Q, R>(
  method: (request: Q, headers: Metadata, options: object, done: requestCallback<R>) => unknown,
  request: Q,
) =>
  new Promise<R>((resolve, reject) => {
    method.call(stub, request, new RequestHeaders(), {}, (error, response) =>
      error ? reject(error) : resolve(response!),
    );
  });

type Call = (worker: number) => Promise<unknown>;

const workloads: Record<string, { raw: Call; library: Call }> = {
  get: {
    async raw() {
      const { document } = await send(stub.getDocument, { database: db.name, id: "orders/0", staleOk: false });
      return JSON.parse(Buffer.from(document!.json).toString());
    },
    library: () => db.get("orders/0"),
  },
  put: {
    raw(worker) {
      const json = Buffer.from(JSON.stringify(ORDER));
      const defaults = { precondition: undefined, requestId: "", expiresUnixMs: 0n, refreshUnixMs: 0n };
      return send(stub.putDocument, { database: db.name, id: `orders/${worker}`, json, ...defaults });
    },
    library: (worker) => db.put(`orders/${worker}`, ORDER),
  },
};

/** Returns the time per call in microseconds. */
async function measure(call: Call, workers: number): Promise<number> {
  const start = performance.now();
  const work = async (_: unknown, worker: number) => {
    for (let count = 0; count < CALLS_PER_ROUND / workers; count++) await call(worker);
  };
  await Promise.all(Array.from({ length: workers }, work));
  return ((performance.now() - start) * 1000) / CALLS_PER_ROUND;
}

function median(values: number[]): number {
  return [...values].sort((a, b) => a - b)[values.length >> 1];
}

console.log("| call | in flight | grpc-js, µs | library, µs | overhead |\n| --- | --- | --- | --- | --- |");
for (const [name, calls] of Object.entries(workloads)) {
  for (const workers of [1, 16]) {
    const times = { raw: [] as number[], library: [] as number[] };
    // Short rounds in alternating order expose both sides to the same noise.
    for (let round = 0; round < ROUNDS; round++) {
      const sides = round % 2 ? (["raw", "library"] as const) : (["library", "raw"] as const);
      for (const side of sides) times[side].push(await measure(calls[side], workers));
    }
    const overhead = median(times.library.map((time, round) => time / times.raw[round])) - 1;
    const [raw, library] = [times.raw, times.library].map((values) => median(values).toFixed(0));
    console.log(`| ${name} | ${workers} | ${raw} | ${library} | ${(overhead * 100).toFixed(1)}% |`);
    if (overhead > OVERHEAD_MAX) process.exitCode = 1;
  }
}
await client.deleteDatabase(db.name);
client.close();
