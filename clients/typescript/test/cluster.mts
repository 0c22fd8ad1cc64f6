// Runs the guide, and tests with a real cluster what the conformance suite does not cover. Usage: cluster PACKAGE

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { copyFileSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { type AddressInfo, createConnection, createServer, type Socket } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { Readable } from "node:stream";
import { test, type TestContext } from "node:test";
import { rootCertificates } from "node:tls";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { credentials } from "@grpc/grpc-js";
import { unzipSync } from "fflate";
import { Access, Clearance, connect, type ConnectOptions } from "rookery";
import { BulkInsertError, RookeryError, UnknownOutcomeError } from "rookery";
import { DocumentServiceDefinition } from "rookery/proto/document/v1/document";
import { SecurityServiceClient } from "rookery/proto/security/v1/security";

const adminPackage = process.argv[2];
const admin = connect(adminPackage);
const db = await admin.createDatabase("typescript");
const grants = [{ database: "shop", access: Access.READ_WRITE }];
await admin.createDatabase("shop");
const alice = await admin.generateCertificate({ name: "alice", clearance: Clearance.USER, grants });
const files = unzipSync(alice.package);

const folder = mkdtempSync(join(tmpdir(), "rookery-typescript-"));
process.on("exit", () => rmSync(folder, { recursive: true }));

/** Forwards connections to the first node. It can cut them, or drop the node's responses. */
async function proxied(t: TestContext, options: ConnectOptions = {}) {
  const [, host, port] = /^(.*):(\d+)$/.exec(admin.addresses[0])!;
  const sockets = new Set<Socket>();
  const muted = new Set<Socket>();
  const received = { bytes: 0 };
  const server = createServer((socket) => {
    const node = createConnection(Number(port), host);
    sockets.add(socket.setNoDelay());
    socket.pipe(node.setNoDelay());
    node.on("data", (bytes) => (received.bytes += bytes.length));
    node.on("data", (bytes) => muted.has(socket) || socket.write(bytes));
    for (const it of [socket, node]) it.on("error", () => {}).on("close", () => [socket.destroy(), node.destroy()]);
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  const onlyAddress = `127.0.0.1:${(server.address() as AddressInfo).port}`;
  const client = connect(adminPackage, { onlyAddress, serverName: host, ...options });
  t.after(() => [client.close(), server.close()]);
  await client.whoAmI();
  const cut = () => sockets.forEach((socket) => socket.destroy());
  const mute = () => sockets.forEach((socket) => muted.add(socket));
  return { client, database: client.database(db.name), cut, mute, received };
}

async function until(isTrue: () => Promise<unknown>): Promise<void> {
  for (const deadline = Date.now() + 60_000; !(await isTrue());) {
    assert.ok(Date.now() < deadline, `timed out: ${isTrue}`);
    await new Promise((resolve) => setTimeout(resolve, 20));
  }
}

test("the guide prints what its comments say, and the README repeats its first example", async () => {
  writeFileSync(join(folder, "alice.zip"), alice.package);
  copyFileSync(adminPackage, join(folder, "admin.zip"));
  const path = (name: string) => fileURLToPath(new URL(name, import.meta.url));
  const { stdout } = await promisify(execFile)(process.execPath, [path("guide.mjs")], {
    cwd: folder,
    timeout: 120_000,
  });
  const guide = readFileSync(path("guide.mts"), "utf8");
  const expected = [...guide.matchAll(/console\.log\(.*\); \/\/ (.*)/g)].map((match) => match[1]);
  assert.deepEqual(stdout.trimEnd().split("\n"), expected);
  const [, example] = /```ts\n(.*?)```/s.exec(readFileSync(path("../node_modules/rookery/README.md"), "utf8"))!;
  assert.ok(guide.startsWith(example));
});

test("a context is loaded from a folder, from the environment and from memory", async () => {
  for (const [name, content] of Object.entries(files)) writeFileSync(join(folder, name), content);
  process.env.ROOKERY_CONTEXT_FILE = join(folder, "context.toml");
  const pem = {
    addresses: admin.addresses,
    certificate: files["alice.crt"],
    key: files["alice.key"],
    ca: files["ca.crt"],
  };
  for (const source of [folder, undefined, alice.package, pem]) {
    const client = connect(source);
    await until(async () => (await client.whoAmI()).name === "alice");
    client.close();
    await assert.rejects(client.whoAmI(), { name: "ClosedError" });
  }
});

test("a node with another CA or name is refused, whatever the environment says", async (t) => {
  process.env.NODE_TLS_REJECT_UNAUTHORIZED = "0";
  t.after(() => delete process.env.NODE_TLS_REJECT_UNAUTHORIZED);
  const pem = { addresses: admin.addresses, certificate: files["alice.crt"], key: files["alice.key"] };
  await assert.rejects(connect({ ...pem, ca: rootCertificates[0] }).whoAmI(), { name: "TlsError" });
  await assert.rejects(connect(alice.package, { serverName: "other.example" }).whoAmI(), { name: "TlsError" });
});

test("the node does not compress its responses", async (t) => {
  await db.put("large", { text: "x".repeat(100_000) });
  const { database, received } = await proxied(t);
  await database.get("large");
  assert.ok(received.bytes > 100_000, `received only ${received.bytes} bytes`);
});

test("a write that was never sent has a known outcome", async () => {
  const unreachable = db.with({ onlyAddress: "127.0.0.1:1", retry: { attemptsMax: 2 } });
  await assert.rejects(unreachable.put("a", {}), { name: "UnavailableError", message: /cannot connect/ });
});

test("a write whose response is lost reports its request ID, and is applied once", async (t) => {
  const { database, cut, mute } = await proxied(t, { retry: { attemptsMax: 1, attemptTimeoutMs: 30_000 } });
  mute();
  const outcome = database.put("once/", {}).catch((error: unknown) => error);
  await until(() => db.get("once/1"));
  cut();
  const error = await outcome;
  assert.ok(error instanceof UnknownOutcomeError, String(error));
  assert.equal((await db.put("once/", {}, { requestId: error.requestId })).id, "once/1");
});

test("a call whose response has a secret is not repeated", async (t) => {
  const { client, cut, mute } = await proxied(t);
  mute();
  const outcome = assert.rejects(client.generateCertificate({ name: "lost", clearance: Clearance.USER, grants }), {
    name: "UnknownOutcomeError",
  });
  await until(async () => (await admin.listCertificates({ nameContains: "lost" }).toArray()).length > 0);
  cut();
  await outcome;
});

test("a signal ends a call and a feed, and closing ends a waiting reader", async (t) => {
  await db.createSubscription("idle", "from Nothing");
  const controller = new AbortController();
  const { signal } = controller;
  const [aborted, closed] = [await db.watch({ signal }).open(), await db.watch().open()];
  const worker = db.worker("idle");
  const { database, mute } = await proxied(t);
  mute();
  const reason = new Error("on purpose");
  const calls = [database.get("a", { signal }), aborted.next()].map((call) => assert.rejects(call, reason));
  const readers = [closed.next(), worker.next()];
  await until(async () => (await db.listSubscriptions().toArray()).some(({ worker }) => worker));
  controller.abort(reason);
  closed.close();
  await worker.close();
  await Promise.all(calls);
  assert.deepEqual(await Promise.all(readers), [null, null]);
});

test("a silent feed reconnects", async (t) => {
  const { database, cut, mute } = await proxied(t);
  const causes: string[] = [];
  const onInterruption = ({ name }: Error) => [causes.push(name), cut()];
  await db.put("silent/1", {});
  const feed = database.watch({ prefix: "silent/", fromStart: true, idleTimeoutMs: 1000, onInterruption });
  assert.equal((await feed.next())?.id, "silent/1");
  mute();
  await db.put("silent/2", {});
  assert.equal((await feed.next())?.id, "silent/2");
  assert.equal(causes[0], "TimeoutError");
});

test("attachments survive a broken connection, unless their source can be read only once", async (t) => {
  const { database, cut } = await proxied(t);
  const content = randomBytes(2_700_000);
  let attempts = 0;
  async function* source() {
    yield content.subarray(0, 1000);
    if (++attempts <= 2) cut();
    yield content.subarray(1000);
  }
  await db.put("file", {});
  await assert.rejects(database.putAttachment("file", "a", source()), RookeryError);
  assert.equal(attempts, 1);
  await database.putAttachment("file", "a", source);
  assert.equal(attempts, 3);
  const chunks = [];
  for await (const chunk of database.streamAttachment("file", "a")) if (chunks.push(chunk) === 1) cut();
  assert.ok(Buffer.concat(chunks).equals(content));
  const range = await database.getAttachment("file", "a", { offset: 7, length: 600_000 });
  assert.ok(range.equals(content.subarray(7, 600_007)));
});

test("a source that fails attaches nothing", async () => {
  await db.put("broken", {});
  async function* source() {
    yield Buffer.from("half");
    throw new Error("on purpose");
  }
  await assert.rejects(db.putAttachment("broken", "a", Readable.from(source())), /on purpose/);
  assert.deepEqual((await db.get("broken"))?.attachments, []);
});

test("a refused batch fails a bulk insert after the other batches", async () => {
  await db.put("bulk/2", {});
  const documents = [1, 2, 3].map((n) => ({ id: `bulk/${n}`, data: {} }));
  const error = await db.bulkInsert(documents, { batchSize: 1, onExisting: "fail" }).catch((error: unknown) => error);
  assert.ok(error instanceof BulkInsertError);
  assert.deepEqual([error.reason, error.result.written, error.refusals[0].sequence], ["CONCURRENCY", 2, 2n]);
  assert.equal((await db.list({ prefix: "bulk/", pageSize: 2 }).toArray()).length, 3);
});

test("generated definitions and stubs reach every kind of RPC", async () => {
  const documents = admin.service(DocumentServiceDefinition);
  const writes = [{ id: "raw", put: { collection: "Raw", json: Buffer.from("{}") } }];
  const header = { database: db.name, session: "7b0c6a52-5d0e-4f43-9c59-0f6f3f6f2a11" };
  const seen = [];
  for await (const { written } of documents.bulkWrite([header, { sequence: 1, writes }])) seen.push(written);
  for await (const { rows } of documents.queryDocuments({ database: db.name, query: "from Raw" })) {
    seen.push(...rows.map(({ id }) => id));
  }
  assert.deepEqual(seen, [1, "raw"]);
  await assert.rejects(documents.bulkWrite([{ ...header, database: "nowhere" }]).next(), { name: "NotFoundError" });
  const stub = new SecurityServiceClient("", credentials.createInsecure(), { channelOverride: admin.channel() });
  assert.ok(await new Promise((resolve) => stub.whoAmI({}, (_, response) => resolve(response?.registered))));
});
