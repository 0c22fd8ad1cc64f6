// Tests of the parts that need no cluster.

import assert from "node:assert/strict";
import { test } from "node:test";
import { rootCertificates } from "node:tls";
import { Metadata, status } from "@grpc/grpc-js";
import { zipSync } from "fflate";
import { connect, Decimal, parseJson, ReadBalance, stringifyJson } from "rookery";
import { BulkWriteRequest, Document } from "rookery/proto/document/v1/document";
import { batches } from "../dist/bulk.js";
import { Cluster } from "../dist/cluster.js";
import type { Context } from "../dist/context.js";
import { Failure } from "../dist/failure.js";
import { backoffMs, DEFAULT_POLICY } from "../dist/retry.js";
import { Transaction } from "../dist/transaction.js";

test("numbers get a type that holds them, and are written back with the same digits", () => {
  const cases: [string, unknown][] = [
    ["12.5", 12.5],
    ["12.50", 12.5],
    ["10.0", 10],
    ["1E3", 1000],
    ["-0", -0],
    ["0.0000001", 1e-7],
    ["1e+21", 1e21],
    ["0.30000000000000004", 0.1 + 0.2],
    ["9007199254740991", Number.MAX_SAFE_INTEGER],
    ["9007199254740992", 9007199254740992n],
    ["-123456789012345678901234567890", -123456789012345678901234567890n],
    ["9007199254740993.0", new Decimal("9007199254740993.0")],
    ["0.10000000000000001", new Decimal("0.10000000000000001")],
    ["1e400", new Decimal("1e400")],
    ["1e-400", new Decimal("1e-400")],
    ["9".repeat(1001), new Decimal("9".repeat(1001))],
  ];
  for (const [digits, value] of cases) {
    const text = `{"a":${digits},"b":[${digits}],"c":"\\\\","d":"\\" ${digits},"}`;
    assert.deepEqual(parseJson(text), { a: value, b: [value], c: "\\", d: `" ${digits},` });
    assert.equal(stringifyJson(parseJson(text)), text);
    assert.deepEqual(parseJson(digits), value);
  }
});

test("a changed number loses its old spelling", () => {
  const order = parseJson<{ total: number; tax: number }>('{"total":12.50,"tax":1.10}');
  order.total += 1;
  assert.equal(stringifyJson(order), '{"total":13.5,"tax":1.10}');
});

test("JSON neither changes prototypes nor accepts or writes anything malformed", () => {
  const text = '{"__proto__":{"isAdmin":1.0}}';
  assert.equal(parseJson<{ isAdmin?: number }>(text).isAdmin, undefined);
  assert.equal(stringifyJson(parseJson(text)), text);
  for (const malformed of ["[01.0]", "[1.0,]", "{1.0:1.0}", "[1.0.0]"]) {
    assert.throws(() => parseJson(malformed), SyntaxError, malformed);
  }
  for (const value of [{ a: NaN }, [Infinity], undefined]) {
    assert.throws(() => stringifyJson(value), { name: "InvalidError" });
  }
  assert.throws(() => new Decimal('1,"isAdmin":true'), { name: "InvalidError" });
});

test("backoff is exponential, jittered and bounded", () => {
  const cases = [
    // attempt, delay that the node asks for, random number, result
    [1, 0, 1, 25],
    [1, 0, 0, 12.5],
    [5, 0, 1, 400],
    [4e9, 0, 1, 1000],
    [1, 300, 1, 300],
    [7, 300, 1, 1000],
    [1, 3_600_000, 1, 5000],
  ];
  for (const [attempt, asked, random, expected] of cases) {
    assert.equal(backoffMs(DEFAULT_POLICY, attempt, asked, random), expected);
  }
});

/** Encodes a protobuf field that is shorter than 128 bytes. */
function field(number: number, ...parts: (string | Uint8Array)[]): Buffer {
  const content = Buffer.concat(parts.map((part) => Buffer.from(part)));
  return Buffer.concat([Buffer.of((number << 3) | 2, content.length), content]);
}

function detail(type: string, ...fields: Buffer[]): Buffer {
  return field(3, field(1, `type.googleapis.com/google.rpc.${type}`), field(2, ...fields));
}

function failure(code: status, ...details: Buffer[]): Failure {
  const metadata = new Metadata();
  metadata.set("grpc-status-details-bin", Buffer.concat(details));
  return Failure.of({ code, details: "words", metadata });
}

test("an attempt is ambiguous unless it is certain that nothing was applied", () => {
  const unknownOutcome = field(3, field(1, "outcome"), field(2, "unknown"));
  const cases: [status, string, string, Buffer?][] = [
    [status.UNAVAILABLE, "", "UnavailableError lost ambiguous"],
    [status.UNAVAILABLE, "NO_QUORUM", "UnavailableError busy ambiguous"],
    [status.UNAVAILABLE, "NO_LEADER", "UnavailableError busy"],
    [status.UNAVAILABLE, "NO_LEADER", "UnavailableError busy ambiguous", unknownOutcome],
    [status.UNAVAILABLE, "DESTINATION_REFUSED", "UnavailableError answered"],
    [status.DEADLINE_EXCEEDED, "", "TimeoutError lost ambiguous"],
    [status.INTERNAL, "", "ServerError lost ambiguous"],
    [status.INTERNAL, "INTERNAL", "ServerError answered"],
    [status.ABORTED, "CONCURRENCY", "ConflictError answered conclusive"],
    [status.FAILED_PRECONDITION, "NOT_FORMED", "PreconditionError unfit"],
    [status.PERMISSION_DENIED, "CLEARANCE_TOO_LOW", "DeniedError answered"],
    [status.RESOURCE_EXHAUSTED, "DATABASE_FULL", "ExhaustedError answered"],
  ];
  for (const [code, reason, expected, metadata = Buffer.of()] of cases) {
    const it = failure(code, detail("ErrorInfo", field(1, reason), metadata));
    const words = [it.error.name, it.outcome, it.isAmbiguous && "ambiguous", it.isConclusive && "conclusive"];
    assert.equal(words.filter(Boolean).join(" "), expected, `${status[code]} ${reason}`);
  }
});

test("a limit with a retry delay is temporary, and malformed details are ignored", () => {
  // 2 seconds and 1,000,000 nanoseconds.
  const delay = detail("RetryInfo", field(1, Buffer.of(0x08, 2, 0x10, 0xc0, 0x84, 0x3d)));
  const { outcome, error } = failure(status.RESOURCE_EXHAUSTED, delay);
  assert.deepEqual([outcome, error.retryAfterMs], ["busy", 2001]);
  assert.equal(failure(status.ABORTED, Buffer.alloc(20, 0xff)).error.name, "ConflictError");
});

test("unusable contexts are refused without quoting their content", () => {
  const context = 'addresses = ["n1:7443"]\ncertificate = "a.crt"\nkey = "a.key"\nca = "ca.crt"';
  const zip = (files: Record<string, string>) =>
    zipSync(Object.fromEntries(Object.entries(files).map(([name, text]) => [name, Buffer.from(text)])));
  const credentials = { addresses: ["n1:7443"], certificate: rootCertificates[0], key: "x", ca: rootCertificates[0] };
  const cases: [Parameters<typeof connect>[0], RegExp][] = [
    [Buffer.from("not a package"), /invalid zip/],
    [zip({ "README.md": "" }), /context.toml is missing/],
    [zip({ "context.toml": context.replace("a.crt", "/etc/passwd") }), /passwd is missing in the package/],
    [zip({ "context.toml": "-----BEGIN PRIVATE KEY-----" }), /^(?!.*PRIVATE).*line 1 is not TOML$/],
    [zip({ large: "x".repeat(2 << 20) }), /is larger than/],
    [zip(Object.fromEntries(Array.from({ length: 33 }, (_, n) => [`f${n}`, ""]))), /more than 32 files/],
    [{ ...credentials, ca: "" }, /ca: no PEM certificate/],
    [{ ...credentials, addresses: [] }, /between 1 and 64/],
    [{ ...credentials, addresses: ["unix:/run/socket"] }, /expected host:port/],
  ];
  for (const [source, message] of cases) assert.throws(() => connect(source), { name: "ContextError", message });
});

/** Returns a cluster of the nodes a, b and c, in which probes reach only the given ones. */
function clusterOf(reachable: string): Cluster {
  const context = { addresses: ["a", "b", "c"] } as Context;
  return new Cluster(context, async (address) => (!address || reachable.includes(address) ? [] : undefined));
}

test("failed nodes are tried last, oldest failure first, even if they are preferred", () => {
  const cluster = clusterOf("");
  assert.deepEqual(cluster.candidates("c"), ["c", "a", "b"]);
  for (const address of ["a", "c", "a"]) cluster.avoid(address);
  assert.deepEqual(cluster.candidates("a"), ["b", "c", "a"]);
  cluster.noteSuccess("a");
  assert.deepEqual(cluster.candidates(), ["a", "b", "c"]);
});

test("a leader is used once two responses have named it and a probe has reached it", async () => {
  const cluster = clusterOf("d");
  const database = cluster.database("shop");
  const states = [];
  for (const address of ["b", "b", "d", "d"]) {
    cluster.noteLeader(database, Metadata.fromHttp2Headers({ "rookery-leader": address }));
    await new Promise(setImmediate);
    states.push(database.leader?.isReachable);
  }
  assert.deepEqual(states, [false, false, false, true]);
  assert.deepEqual(cluster.candidates("d"), ["d", "a", "b", "c"]);
});

test("balanced reads use only nodes that answered their probe and have not failed since", async () => {
  const cluster = clusterOf("ac");
  const reads = (mode: ReadBalance) => [1, 2, 3, 4].map(() => cluster.balance(mode)).join("");
  assert.equal(reads(ReadBalance.ROUND_ROBIN), "");
  await new Promise(setImmediate);
  assert.equal(reads(ReadBalance.ROUND_ROBIN), "acac");
  assert.equal(reads(ReadBalance.NONE), "");
  cluster.avoid("a");
  assert.equal(reads(ReadBalance.FASTEST_NODE), "cccc");
});

/** Returns a transaction in which only the document `a` exists. Every read returns a newer etag. */
function transaction(): Transaction {
  let reads = 0;
  return new Transaction(async (ids) => {
    const document = Document.fromPartial({ id: "a", collection: "A", etag: `e${++reads}`, json: Buffer.from("{}") });
    return ids.includes("a") ? [document] : [];
  });
}

test("a commit validates the first version of every document that was read", async () => {
  const tx = transaction();
  const [first, second] = await Promise.all([tx.get("a"), tx.get("a"), tx.get("b")]);
  assert.deepEqual([first?.etag, second?.etag], ["e1", "e1"]);
  tx.delete("a");
  assert.deepEqual(tx.finish(), [
    { id: "a", delete: {}, precondition: { etag: "e1" } },
    { id: "b", check: {}, precondition: { mustNotExist: true } },
  ]);
  assert.throws(() => tx.put("late", {}), /has ended/);
});

test("a single read needs no commit", async () => {
  const tx = transaction();
  await tx.getMany(["a", "b"]);
  assert.deepEqual(tx.finish(), []);
});

test("writes of a transaction are combined", async () => {
  const tx = transaction();
  tx.put("a", { n: 1 });
  assert.equal((await tx.get("a"))?.collection, "A");
  assert.throws(() => tx.patch("a", {}), /already written/);
  tx.patch("b", {});
  await assert.rejects(tx.get("b"), /not applied until the commit/);
  tx.addToCounter("a", "n", 2n ** 63n - 1n);
  assert.throws(() => tx.addToCounter("a", "n", 1), /64-bit/);
  tx.putValue("lock", 1, { mustNotExist: true });
  tx.deleteValue("lock", { etag: "later" });
  const value = tx.finish().find(({ id }) => id === "lock");
  assert.deepEqual(value, { id: "lock", deleteValue: {}, precondition: { mustNotExist: true } });
});

test("a batch of a bulk insert ends at its number of documents or at its size", async () => {
  const documents = [0, 0, 0, 1 << 20, 0].map((size) => ({ id: "a/", data: { text: "x".repeat(size) } }));
  const sizes = [];
  for await (const bytes of batches(documents, { batchSize: 3 })) {
    const { sequence, writes } = BulkWriteRequest.decode(bytes);
    sizes.push(`${sequence}: ${writes.length}`);
  }
  assert.deepEqual(sizes, ["1: 3", "2: 1", "3: 1"]);
});
