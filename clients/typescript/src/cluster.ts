// What a client knows about its cluster: the nodes, their connections and health, and the leaders of databases.
//
// Every node serves every call, so wrong or outdated knowledge only costs time.

import type { Metadata } from "@grpc/grpc-js";
import { Connection } from "./connection.js";
import type { Context } from "./context.js";
import { ClosedError } from "./errors.js";
import { Failure } from "./failure.js";
import { type ClientConfiguration, ReadBalance } from "./generated/rookery/config/v1/client_configuration.js";

const LEADER_HEADER = "rookery-leader";
const CONFIGURATION_HEADER = "rookery-client-configuration";
/** Minimum time between two background requests of the same kind. */
const PROBE_INTERVAL_MS = 10_000;
/** The fastest call of a probe counts, because the first one may include the TLS handshake. */
const PROBE_CALLS = 3;
const ADDRESSES_MAX = 128;
const DATABASES_MAX = 10_000;

export interface DatabaseState {
  leader?: { address: string; isReachable: boolean; probedAt: number };
  configuration?: ClientConfiguration;
  isConfigurationOutdated: boolean;
}

/** Returns the addresses of all nodes, or `undefined` after a failure. With an address, calls only that node, once. */
export type Probe = (address?: string) => Promise<string[] | undefined>;

export class Cluster {
  /** The token of the second-factor session. */
  #session: string | undefined;
  /** First the addresses of the context, then the discovered ones. */
  readonly #addresses: Set<string>;
  /** The addresses whose last call failed, oldest failure first. */
  readonly #failed = new Set<string>();
  readonly #connections = new Map<string, Connection>();
  readonly #databases = new Map<string, DatabaseState>();
  /** The latencies of the nodes that answered their last probe. */
  readonly #latencies = new Map<string, number>();
  readonly #tls: Context["tls"];
  #discoveredAt = -Infinity;
  #measuredAt = -Infinity;
  #turn = 0;
  #isClosed = false;

  constructor(
    context: Context,
    private readonly probe: Probe,
    private readonly serverName?: string,
  ) {
    this.#addresses = new Set(context.addresses);
    this.#tls = context.tls;
    this.#session = context.session;
  }

  // An accessor keeps the token out of the output of `console.log`.
  get session(): string | undefined {
    return this.#session;
  }

  set session(token: string | undefined) {
    this.#session = token;
  }

  /** Returns the addresses in the order in which to try them: the preferred one, healthy ones, then failed ones. */
  candidates(preferred?: string): string[] {
    const healthy = [...this.#addresses].filter((address) => !this.#failed.has(address));
    const position = preferred === undefined ? -1 : healthy.indexOf(preferred);
    if (position > 0) healthy.unshift(...healthy.splice(position, 1));
    return this.#failed.size === 0 ? healthy : [...healthy, ...this.#failed];
  }

  connection(address: string): Connection {
    if (this.#isClosed) throw new Failure("answered", new ClosedError("the client is closed"));
    let connection = this.#connections.get(address);
    if (!connection || connection.isClosed) {
      for (const [known, it] of this.#connections) if (it.isClosed) this.#connections.delete(known);
      connection = new Connection(address, this.#tls, this.serverName);
      this.#connections.set(address, connection);
    }
    return connection;
  }

  close(): void {
    this.#isClosed = true;
    for (const connection of this.#connections.values()) connection.close();
  }

  noteSuccess(address: string): void {
    this.#failed.delete(address);
  }

  /** Makes later calls try the other nodes first. */
  avoid(address: string): void {
    this.#failed.delete(address);
    if (this.#addresses.has(address)) this.#failed.add(address);
  }

  learn(addresses: string[]): void {
    for (const address of addresses) {
      if (address && this.#addresses.size < ADDRESSES_MAX) this.#addresses.add(address);
    }
  }

  /** Requests the topology from time to time, so that the client knows new nodes before the old ones leave. */
  discover(): void {
    if (!isDue(this.#discoveredAt)) return;
    this.#discoveredAt = performance.now();
    void this.probe().then((addresses) => this.learn(addresses ?? []));
  }

  /** Returns the state of a database, whose name must be in lower case. */
  database(name: string): DatabaseState {
    let state = this.#databases.get(name);
    if (!state) {
      if (this.#databases.size >= DATABASES_MAX) this.#databases.clear();
      this.#databases.set(name, (state = { isConfigurationOutdated: false }));
    }
    return state;
  }

  /** Marks the configuration as outdated if a response reports another revision. */
  noteConfiguration(database: DatabaseState, headers: Metadata, hasSucceeded: boolean): void {
    // An error without the header says nothing: the call may not have reached the database.
    const revision = headers.get(CONFIGURATION_HEADER)[0] ?? (hasSucceeded ? "0" : undefined);
    if (revision !== undefined && revision !== String(database.configuration?.revision ?? 0)) {
      database.isConfigurationOutdated = true;
    }
  }

  /**
   * Records the leader that a response names. The second time, checks in the background that it is reachable, so that
   * no call waits for a leader behind a firewall.
   */
  noteLeader(database: DatabaseState, headers: Metadata): void {
    const address = headers.get(LEADER_HEADER)[0];
    if (typeof address !== "string") return;
    const leader = database.leader;
    if (leader?.address !== address) {
      database.leader = { address, isReachable: false, probedAt: -Infinity };
    } else if (isDue(leader.probedAt) && (!leader.isReachable || this.#failed.has(address))) {
      leader.probedAt = performance.now();
      void this.probe(address).then((addresses) => {
        if (!addresses) return;
        this.learn([address]);
        leader.isReachable = true;
      });
    }
  }

  /** Returns the node for the next read, or `undefined` if reads are not balanced or no node has been measured yet. */
  balance(mode: ReadBalance | undefined): string | undefined {
    if (mode !== ReadBalance.ROUND_ROBIN && mode !== ReadBalance.FASTEST_NODE) return undefined;
    if (isDue(this.#measuredAt)) void this.#measureAll();
    const healthy = [...this.#latencies].filter(([address]) => !this.#failed.has(address));
    if (mode === ReadBalance.FASTEST_NODE) return healthy.sort((a, b) => a[1] - b[1])[0]?.[0];
    return healthy[this.#turn++ % healthy.length]?.[0];
  }

  async #measureAll(): Promise<void> {
    this.#measuredAt = performance.now();
    this.learn((await this.probe()) ?? []);
    for (const address of this.#addresses) void this.#measure(address);
  }

  async #measure(address: string): Promise<void> {
    let latency = Infinity;
    for (let call = 0; call < PROBE_CALLS; call++) {
      const start = performance.now();
      if (!(await this.probe(address))) return void this.#latencies.delete(address);
      latency = Math.min(latency, performance.now() - start);
    }
    this.#latencies.set(address, latency);
  }
}

function isDue(lastTime: number): boolean {
  return performance.now() - lastTime >= PROBE_INTERVAL_MS;
}
