// The driver of the conformance suite. clients/conformance/README.md describes its protocol.

import { createHash } from "node:crypto";
import { writeFileSync } from "node:fs";
import { createInterface } from "node:readline";
import * as rookery from "rookery";
import { parseJson, stringifyJson } from "rookery";
import { ClientConfigurationServiceDefinition } from "rookery/proto/config/v1/client_configuration";

type Request = Record<string, any>;
type Operation = (request: Request, database: rookery.Database, client: rookery.Client) => Promise<object | void>;

class ApplicationError extends Error {}

const KINDS = new Map<unknown, string>([
  [ApplicationError, "application"],
  [rookery.AlreadyExistsError, "already-exists"],
  [rookery.ConflictError, "conflict"],
  [rookery.ContextError, "context"],
  [rookery.DeniedError, "denied"],
  [rookery.ExhaustedError, "exhausted"],
  [rookery.InvalidError, "invalid"],
  [rookery.NotFoundError, "not-found"],
  [rookery.PreconditionError, "precondition"],
  [rookery.ServerError, "server"],
  [rookery.TimeoutError, "timeout"],
  [rookery.TlsError, "tls"],
  [rookery.UnauthenticatedError, "unauthenticated"],
  [rookery.UnavailableError, "unavailable"],
  [rookery.UnknownOutcomeError, "unknown-outcome"],
]);

const lines = createInterface({ input: process.stdin })[Symbol.asyncIterator]();
const allClients: rookery.Client[] = [];
const clients = new Map<string, rookery.Client>();
const handles = new Map<string, rookery.ChangeFeed | rookery.Worker>();
const batches = new Map<string, rookery.Batch>();

const operations: Record<string, Operation> = {
  addresses: (_, __, client) => client.whoAmI().then(() => ({ count: client.addresses.length })),
  log_in: async ({ code }, _, client) => void (await client.logIn(code)),
  put: (it, db) =>
    db.put(it.id, parseJson(it.json), { collection: it.collection, requestId: it.request_id, ...condition(it) }),
  get: async ({ id }, db) => found(await db.get(id)),
  get_many: async ({ ids }, db) => ({ documents: (await db.getMany(ids)).map(found) }),
  delete: async (it, db) => ({ deleted: await db.delete(it.id, condition(it)) }),
  merge_patch: ({ id, patch }, db) => db.patch(id, parseJson<object>(patch)),
  json_patch: ({ id, patch }, db) => db.patch(id, parseJson<rookery.PatchOperation[]>(patch)),
  transaction,
  async query({ query, parameters = "{}", page_size }, db) {
    return {
      rows: (await db.query(query, parseJson<object>(parameters), { pageSize: page_size }).toArray()).map(found),
    };
  },
  add_to_counter: async ({ id, name, amount }, db) => ({ value: await db.addToCounter(id, name, BigInt(amount)) }),
  counters: async ({ id }, db) => ({ counters: await db.counters(id) }),
  put_value: (it, db) => db.putValue(it.key, parseJson(it.json), condition(it)),
  get_value: async ({ key }, db) => found(await db.getValue(key)),
  delete_value: async (it, db) => ({ deleted: await db.deleteValue(it.key, condition(it)) }),
  put_attachment({ id, name, content_type, bytes }, db) {
    const content = new Uint8Array(bytes).map((_, index) => index % 251);
    return db.putAttachment(id, name, content, { contentType: content_type });
  },
  async get_attachment({ id, name }, db) {
    const content = await db.getAttachment(id, name);
    return { bytes: content.length, sha256: createHash("sha256").update(content).digest("hex") };
  },
  delete_attachment: async ({ id, name }, db) => ({ deleted: await db.deleteAttachment(id, name) }),
  bulk_insert: (it, db) => db.bulkInsert(bulkDocuments(it), { collection: it.collection, batchSize: it.batch_size }),
  async watch({ handle, from_start, after, collection }, db) {
    handles.set(handle, await db.watch({ fromStart: from_start, after, collection, withDocuments: true }).open());
  },
  async next_changes({ handle, count }) {
    const feed = handles.get(handle) as rookery.ChangeFeed;
    const changes = [];
    while (changes.length < count) {
      const { kind, id, document } = (await feed.next())!;
      changes.push({ kind: kind.replace("leftC", "left_c"), id, json: document && stringifyJson(document.data) });
    }
    return { changes, cursor: feed.cursor };
  },
  create_subscription: ({ name, query }, db) => db.createSubscription(name, query, { fromStart: true }),
  delete_subscription: ({ name }, db) => db.deleteSubscription(name),
  worker: async (it, db) => void handles.set(it.handle, db.worker(it.name, { batchSize: it.batch_size })),
  async next_batch({ handle }) {
    const batch = (await (handles.get(handle) as rookery.Worker).next())!;
    batches.set(handle, batch);
    return { ids: batch.documents.map(({ id }) => id) };
  },
  acknowledge: ({ handle }) => batches.get(handle)!.acknowledge(),
  close: async ({ handle }) => handles.get(handle)!.close(),
  create_database: async (_, db, client) => void (await client.createDatabase(db.name)),
  delete_database: (_, db, client) => client.deleteDatabase(db.name),
  list_databases: (_, __, client) => names(client.listDatabases()),
  async generate_certificate({ name, path }, db, client) {
    const grants = [{ database: db.name, access: rookery.Access.READ_WRITE }];
    const generated = await client.generateCertificate({ name, clearance: rookery.Clearance.USER, grants });
    writeFileSync(path, generated.package, { mode: 0o600 });
    return { thumbprint: generated.certificate!.thumbprint };
  },
  list_certificates: (_, __, client) => names(client.listCertificates()),
  disable_certificate: ({ thumbprint }, _, client) => client.disableCertificate(thumbprint),
  enable_certificate: ({ thumbprint }, _, client) => client.enableCertificate(thumbprint),
  delete_certificate: ({ thumbprint }, _, client) => client.deleteCertificate(thumbprint),
  statistics: (_, db) => db.statistics().then(({ documents, node }) => ({ documents: Number(documents), node })),
  set_client_configuration({ database, requests_per_unit_max, round_robin }, _, client) {
    const readBalance = round_robin ? rookery.ReadBalance.ROUND_ROBIN : rookery.ReadBalance.NONE;
    const configuration = { requestsPerUnitMax: requests_per_unit_max, readBalance };
    return client
      .service(ClientConfigurationServiceDefinition)
      .setDatabaseClientConfiguration({ database, configuration });
  },
  async unit_of_work({ database, id, count }, _, client) {
    const unit = client.unitOfWork().database(database);
    for (let call = 0; call < count; call++) await unit.get(id);
  },
};

for (let line; !(line = await lines.next()).done;) {
  respond(await perform(JSON.parse(line.value)).then((ok = {}) => ({ ok }), describe));
}
for (const client of allClients) client.close();

async function perform(request: Request): Promise<object | void> {
  if (request.op !== "connect") {
    const client = clients.get(request.client)!;
    return operations[request.op](request, client.database(request.database), client);
  }
  const options = { onlyAddress: request.only_address, retry: { attemptsMax: request.attempts_max } };
  const client = rookery.connect(request.path, options);
  clients.set(request.client, client);
  allClients.push(client);
}

function transaction({ steps }: Request, db: rookery.Database): Promise<object> {
  let attempts = 0;
  return db.transaction(async (tx) => {
    attempts++;
    const reads = [];
    for (const step of steps) {
      if (step.op === "get") reads.push(found(await tx.get(step.id)));
      else if (step.op === "put") tx.put(step.id, parseJson(step.json));
      else if (step.op === "delete") tx.delete(step.id);
      else if (step.op === "add_to_counter") tx.addToCounter(step.id, step.name, BigInt(step.amount));
      else if (step.op === "fail") throw new ApplicationError("on purpose");
      else if (attempts <= step.attempts) await db.put(step.id, parseJson(step.json));
    }
    return { attempts, reads };
  });
}

async function* bulkDocuments({ id, count, pause_after }: Request): AsyncGenerator<rookery.BulkDocument> {
  for (let n = 0; n < count; n++) {
    if (n === pause_after) {
      respond({ ok: { paused: true } });
      await lines.next();
    }
    yield { id, data: { n } };
  }
}

function condition({ etag, must_not_exist }: Request): rookery.Condition {
  return { etag, mustNotExist: must_not_exist };
}

function found(item: { id?: string; collection?: string; etag: string; data: unknown } | null): object {
  if (!item) return { found: false };
  return { found: true, id: item.id, collection: item.collection, etag: item.etag, json: stringifyJson(item.data) };
}

async function names(cursor: rookery.Cursor<{ name: string }>): Promise<object> {
  return { names: (await cursor.toArray()).map(({ name }) => name) };
}

function describe(error: Error & Partial<rookery.RookeryError>): object {
  const { reason = "", metadata = {}, violations = [], retryAfterMs, message } = error;
  const kind = KINDS.get(error.constructor) ?? `unexpected: ${error.stack}`;
  const fields = violations.map(({ field }) => field);
  return { error: { kind, reason, metadata, fields, has_retry_delay: retryAfterMs !== undefined, message } };
}

function respond(response: object): void {
  console.log(JSON.stringify(response, (_, value) => (typeof value === "bigint" ? String(value) : value)));
}
