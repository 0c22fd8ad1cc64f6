// Makes calls. A call selects a node, and retries until it succeeds, fails permanently or times out.

import { randomUUID } from "node:crypto";
import type { Metadata, ServiceError } from "@grpc/grpc-js";
import { Cluster, type DatabaseState } from "./cluster.js";
import { type Connection, RequestHeaders } from "./connection.js";
import type { Context } from "./context.js";
import { ExhaustedError, UnknownOutcomeError } from "./errors.js";
import { Failure } from "./failure.js";
import { ClusterServiceDefinition } from "./generated/rookery/cluster/v1/cluster.js";
import {
  ClientConfigurationServiceDefinition,
  ReadBalance,
} from "./generated/rookery/config/v1/client_configuration.js";
import { backoffMs, DEFAULT_POLICY, type RetryPolicy, sleep } from "./retry.js";
import { type Init, type Rpc, rpcs } from "./rpc.js";
import { Stream } from "./stream.js";

const { getTopology } = rpcs(ClusterServiceDefinition);
const { getClientConfiguration } = rpcs(ClientConfigurationServiceDefinition);

const SESSION_HEADER = "rookery-session";
const TIMEOUT_DEFAULT_MS = 30_000;
/** A longer timer of Node.js would fire at once. */
const TIMEOUT_MAX_MS = 2 ** 31 - 1;
/** Timeout for the calls that the client makes by itself. */
const BACKGROUND_TIMEOUT_MS = 3000;

export interface CallOptions {
  /** Timeout for a call, including its retries. Default: 30 seconds. */
  timeoutMs?: number;
  /** Ends the call with the reason of the signal. An aborted write may still be applied. */
  signal?: AbortSignal;
}

export interface WriteOptions extends CallOptions {
  /** The idempotency key, a UUID. Set it to repeat a write after an `UnknownOutcomeError`. */
  requestId?: string;
}

export interface ClientOptions extends CallOptions {
  retry?: Partial<RetryPolicy>;
  /** Connects only to this node. */
  onlyAddress?: string;
  /** Uses this node as long as it is reachable. */
  preferredAddress?: string;
  /** The central client configuration overrides these two. */
  readBalance?: ReadBalance;
  requestsPerUnitMax?: number;
}

interface Settings extends ClientOptions {
  timeoutMs: number;
  retry: RetryPolicy;
  /** The number of calls in the current unit of work, by database. */
  unit?: Map<string, number>;
}

/** The properties of a call that decide where it goes and how it is retried. */
interface Plan {
  /** Set for writes. */
  requestId?: string;
  isSecret?: boolean;
  preferred?: string;
  /** Set if the call goes to the leader of this database. */
  led?: DatabaseState;
}

export interface Attempt {
  connection: Connection;
  metadata: RequestHeaders;
  /** The time that the node has to respond. */
  timeoutMs: number;
  /** The end of the whole call, as a value of `performance.now()`. */
  deadline: number;
  /** Must receive the response headers, or the trailers of an error. */
  noteHeaders(headers: Metadata, hasSucceeded: boolean): void;
}

/** A cluster and the settings for calls to it. Copies share the cluster. */
export class Caller {
  private constructor(
    readonly cluster: Cluster,
    readonly settings: Settings,
  ) {}

  static create(context: Context, options: ClientOptions, serverName?: string): Caller {
    const cluster = new Cluster(context, (address) => background.#probe(address), serverName);
    const defaults = new Caller(cluster, { timeoutMs: TIMEOUT_DEFAULT_MS, retry: DEFAULT_POLICY });
    const background: Caller = defaults.with({ timeoutMs: BACKGROUND_TIMEOUT_MS });
    return defaults.with(options);
  }

  with(options: ClientOptions | undefined): Caller {
    if (!options) return this;
    const old = this.settings;
    return new Caller(this.cluster, {
      timeoutMs: Math.min(options.timeoutMs ?? old.timeoutMs, TIMEOUT_MAX_MS),
      signal: options.signal ?? old.signal,
      retry: options.retry ? { ...old.retry, ...withoutUndefined(options.retry) } : old.retry,
      onlyAddress: options.onlyAddress ?? old.onlyAddress,
      preferredAddress: options.preferredAddress ?? old.preferredAddress,
      readBalance: options.readBalance ?? old.readBalance,
      requestsPerUnitMax: options.requestsPerUnitMax ?? old.requestsPerUnitMax,
      unit: old.unit,
    });
  }

  inUnitOfWork(unit = new Map<string, number>()): Caller {
    return new Caller(this.cluster, { ...this.settings, unit });
  }

  candidates(preferred = this.settings.preferredAddress): string[] {
    return this.settings.onlyAddress ? [this.settings.onlyAddress] : this.cluster.candidates(preferred);
  }

  /** Makes a unary call. A write gets a request ID, unless the request or the options have one. */
  async unary<Q, R>(rpc: Rpc<Q, R>, request: Init<Q>, options?: WriteOptions): Promise<R> {
    const requestId = rpc.isWrite ? requestIdOf(request, options) : undefined;
    const bytes = rpc.encode(requestId ? withRequestId(request, requestId) : request);
    const caller = this.with(options);
    return caller.call(rpc, request, requestId, (attempt) => caller.#send(rpc, bytes, attempt));
  }

  /** Runs the attempts of a call. If it is for a database, applies the client configuration and finds the leader. */
  async call<Q, R, T>(
    rpc: Rpc<Q, R>,
    request: Init<Q>,
    requestId: string | undefined,
    send: (attempt: Attempt) => Promise<T>,
  ): Promise<T> {
    const name = rpc.database(request);
    if (name === undefined) return this.#retry({ requestId, isSecret: rpc.isSecret }, send);
    const database = this.cluster.database(name);
    if (database.isConfigurationOutdated) await this.#readConfiguration(name, database);
    this.#countCall(name, database.configuration?.requestsPerUnitMax || this.settings.requestsPerUnitMax);
    const central = database.configuration?.readBalance ?? ReadBalance.UNSPECIFIED;
    const mode = central === ReadBalance.UNSPECIFIED ? this.settings.readBalance : central;
    const preferred = requestId || this.#hasChosenNode ? undefined : this.cluster.balance(mode);
    const route = preferred || (request as { staleOk?: boolean }).staleOk ? { preferred } : this.#toLeader(database);
    return this.#retry({ requestId, isSecret: rpc.isSecret, ...route }, send, database);
  }

  /** Opens a stream. Retries and timeouts apply only until a node has accepted the first request. */
  async open<Q, R>(rpc: Rpc<Q, R>, first: Init<Q>, kind: "server" | "duplex"): Promise<Stream<Q, R>> {
    const requestId = rpc.isWrite && kind === "server" ? requestIdOf(first) : undefined;
    const bytes = rpc.encode(requestId ? withRequestId(first, requestId) : first);
    const name = kind === "duplex" ? rpc.database(first) : undefined;
    const route = name === undefined ? {} : this.#toLeader(this.cluster.database(name));
    return this.#retry({ requestId, ...route }, (attempt) => this.start(rpc, bytes, kind, attempt));
  }

  /** Makes one attempt to open a stream. */
  async start<Q, R>(rpc: Rpc<Q, R>, first: Buffer, kind: "server" | "duplex", attempt: Attempt): Promise<Stream<Q, R>> {
    const stream = new Stream(attempt.connection, rpc, attempt.metadata, this.settings.signal);
    stream.sendEncoded(first);
    if (kind === "server") stream.end();
    try {
      await stream.accepted(attempt.timeoutMs);
    } catch (thrown) {
      if (stream.headers) attempt.noteHeaders(stream.headers, false);
      stream.cancel();
      throw thrown;
    }
    if (stream.headers) attempt.noteHeaders(stream.headers, true);
    return stream;
  }

  /** Makes later calls try the other nodes first. */
  avoid(address: string): void {
    this.cluster.avoid(address);
    if (!this.settings.onlyAddress) this.cluster.discover();
  }

  async topology(options?: CallOptions) {
    const topology = await this.unary(getTopology, {}, options);
    this.cluster.learn(topology.nodes.map((node) => node.clientAddress));
    return topology;
  }

  async #retry<T>(plan: Plan, send: (attempt: Attempt) => Promise<T>, database?: DatabaseState): Promise<T> {
    const { retry, timeoutMs, signal } = this.settings;
    const deadline = performance.now() + timeoutMs;
    const unfit: string[] = [];
    let round = this.candidates(plan.preferred);
    let isAmbiguous = false;
    // The last error that a node returned is more useful to the caller than a later timeout.
    let lastResponse: Failure | undefined;
    for (let attempts = 1; ; attempts++) {
      const address = round.shift()!;
      let failure: Failure;
      try {
        return await this.#attempt(address, deadline, send, database);
      } catch (thrown) {
        failure = Failure.from(thrown);
      }
      if (failure.isConclusive) throw failure.error;
      if (failure.isNodeAtFault) this.avoid(address);
      if (failure.outcome === "unfit") unfit.push(address);
      if (!failure.isSilence) lastResponse = failure;
      isAmbiguous ||= failure.isAmbiguous;
      const isImmediate = failure.outcome === "unfit" || (failure.outcome !== "busy" && round.length > 0);
      const delayMs = isImmediate ? 0 : backoffMs(retry, attempts, failure.error.retryAfterMs);
      if (round.length === 0) round = this.candidates(plan.preferred).filter((it) => !unfit.includes(it));
      const mayRepeat = failure.outcome !== "answered" && !(plan.isSecret && isAmbiguous) && round.length > 0;
      if (!mayRepeat || attempts >= retry.attemptsMax || performance.now() + delayMs >= deadline) {
        const { error } = lastResponse ?? failure;
        throw plan.requestId && isAmbiguous ? new UnknownOutcomeError(plan.requestId, error) : error;
      }
      if (plan.led && attempts === 1) plan.led.leader = undefined;
      if (delayMs > 0) await sleep(delayMs, signal);
    }
  }

  async #attempt<T>(
    address: string,
    deadline: number,
    send: (attempt: Attempt) => Promise<T>,
    database?: DatabaseState,
  ): Promise<T> {
    const { cluster, settings } = this;
    settings.signal?.throwIfAborted();
    const end = Math.min(deadline, performance.now() + settings.retry.attemptTimeoutMs);
    const connection = cluster.connection(address);
    if (!connection.isReady) await connection.connect(end - performance.now(), settings.signal);
    const metadata = new RequestHeaders();
    if (cluster.session) metadata.set(SESSION_HEADER, cluster.session);
    const noteHeaders = (headers: Metadata, hasSucceeded: boolean) => {
      if (!database) return;
      cluster.noteConfiguration(database, headers, hasSucceeded);
      if (!this.#hasChosenNode) cluster.noteLeader(database, headers);
    };
    const timeoutMs = Math.max(end - performance.now(), 1);
    const result = await send({ connection, metadata, timeoutMs, deadline, noteHeaders });
    cluster.noteSuccess(address);
    if (!settings.onlyAddress) cluster.discover();
    return result;
  }

  #send<Q, R>(rpc: Rpc<Q, R>, request: Buffer, { connection, metadata, timeoutMs, noteHeaders }: Attempt): Promise<R> {
    const { signal } = this.settings;
    return new Promise((resolve, reject) => {
      let headers: Metadata | undefined;
      const abort = () => call.cancel();
      // A timer and a header are cheaper than the deadline of grpc-js.
      const timer = setTimeout(() => {
        reject(Failure.timedOut(timeoutMs));
        abort();
      }, Math.ceil(timeoutMs));
      metadata.setTimeout(timeoutMs);
      const finish = (error: ServiceError | null, response?: R) => {
        clearTimeout(timer);
        signal?.removeEventListener("abort", abort);
        headers ??= error?.metadata;
        if (headers) noteHeaders(headers, !error);
        if (error) reject(signal?.aborted ? signal.reason : Failure.of(error));
        else resolve(response!);
      };
      const call = withoutStackTraces(() =>
        connection.client.makeUnaryRequest(rpc.path, same, rpc.decode, request, metadata, finish),
      );
      call.on("metadata", (received: Metadata) => (headers = received));
      signal?.addEventListener("abort", abort);
    });
  }

  get #hasChosenNode(): boolean {
    return this.settings.onlyAddress !== undefined || this.settings.preferredAddress !== undefined;
  }

  #toLeader(database: DatabaseState): Plan {
    return database.leader?.isReachable && !this.#hasChosenNode
      ? { preferred: database.leader.address, led: database }
      : {};
  }

  #countCall(database: string, callsMax: number | undefined): void {
    const { unit } = this.settings;
    const count = unit?.get(database) ?? 0;
    if (unit && callsMax && count >= callsMax) {
      throw new ExhaustedError(
        `this unit of work has reached its limit of ${callsMax} calls to database ${database}; combine calls with ` +
          "`getMany`, a batch or a query, or raise the limit with `rookery client-config set`",
      );
    }
    unit?.set(database, count + 1);
  }

  /** After a failure, the cached configuration applies until the next response marks it as outdated again. */
  async #readConfiguration(name: string, database: DatabaseState): Promise<void> {
    database.isConfigurationOutdated = false;
    const timeoutMs = Math.min(this.settings.timeoutMs, BACKGROUND_TIMEOUT_MS);
    const once = this.with({ timeoutMs, retry: { attemptsMax: 1 } });
    const request = getClientConfiguration.encode({ database: name });
    await once
      .#retry({}, (attempt) => once.#send(getClientConfiguration, request, attempt))
      .then((response) => (database.configuration = response.effective), ignore);
  }

  #probe(onlyAddress?: string): Promise<string[] | undefined> {
    const caller = this.with({ onlyAddress, retry: { attemptsMax: onlyAddress ? 1 : 3 } });
    return caller.unary(getTopology, {}).then(({ nodes }) => nodes.map((node) => node.clientAddress), ignore);
  }
}

/** Counts the failures of a stream since it last made progress. */
export class Recovery {
  #failures = 0;
  #firstFailureAt: number | undefined;

  constructor(private readonly caller: Caller) {}

  /** Cancels a failed stream and waits before the next one. Throws if a new stream cannot help, or if time is up. */
  async after<Q, R>(thrown: unknown, stream: Stream<Q, R>): Promise<void> {
    stream.cancel();
    const { error, isResumable } = Failure.from(thrown);
    if (!isResumable) throw error;
    this.caller.avoid(stream.address);
    const { retry, timeoutMs, signal } = this.caller.settings;
    this.#firstFailureAt ??= performance.now();
    if (++this.#failures >= retry.attemptsMax || performance.now() - this.#firstFailureAt >= timeoutMs) throw error;
    await sleep(backoffMs(retry, this.#failures, error.retryAfterMs), signal);
  }
}

/** A caller for a feed or a worker, whose calls end when it is closed or when the signal of its owner is aborted. */
export class Lifetime {
  readonly caller: Caller;
  readonly #controller = new AbortController();
  readonly #owner: AbortSignal | undefined;
  readonly #abort = () => this.#controller.abort(this.#owner?.reason);
  isClosed = false;

  constructor(caller: Caller) {
    this.#owner = caller.settings.signal;
    if (this.#owner?.aborted) this.#abort();
    this.#owner?.addEventListener("abort", this.#abort);
    this.caller = caller.with({ signal: this.#controller.signal });
  }

  close(reason: Error): void {
    this.isClosed = true;
    this.#owner?.removeEventListener("abort", this.#abort);
    this.#controller.abort(reason);
  }
}

export function requestIdOf(request: unknown, options?: WriteOptions): string {
  return (request as { requestId?: string }).requestId || options?.requestId || randomUUID();
}

export function ignore(): undefined {
  return undefined;
}

/** grpc-js captures a stack trace for every call, which takes a tenth of its time. Our errors do not use it. */
function withoutStackTraces<T>(action: () => T): T {
  const limit = Error.stackTraceLimit;
  // An assignment would throw under `--frozen-intrinsics`.
  Reflect.set(Error, "stackTraceLimit", 0);
  try {
    return action();
  } finally {
    Reflect.set(Error, "stackTraceLimit", limit);
  }
}

function same(bytes: Buffer): Buffer {
  return bytes;
}

function withoutUndefined<T extends object>(object: T): Partial<T> {
  return Object.fromEntries(Object.entries(object).filter(([, value]) => value !== undefined)) as Partial<T>;
}

function withRequestId<T>(request: T, requestId: string): T {
  return { ...request, requestId };
}
