// The client of a cluster, and its calls that concern no single database.

import type { ChannelInterface } from "@grpc/grpc-js";
import { Caller, type CallOptions, type ClientOptions, type WriteOptions } from "./caller.js";
import { type ContextSource, loadContext } from "./context.js";
import { Database } from "./database.js";
import { Failure } from "./failure.js";
import * as database from "./generated/rookery/database/v1/database.js";
import { SecondFactorServiceDefinition } from "./generated/rookery/security/v1/second_factor.js";
import * as security from "./generated/rookery/security/v1/security.js";
import { type Cursor, paged } from "./query.js";
import { type Init, rpcs, type ServiceDefinition } from "./rpc.js";
import { service, type Service } from "./service.js";

const databases = rpcs(database.DatabaseServiceDefinition);
const certificates = rpcs(security.SecurityServiceDefinition);
const secondFactor = rpcs(SecondFactorServiceDefinition);

export interface ConnectOptions extends ClientOptions {
  /** The name to expect in the certificates of the nodes, if it differs from the host in their address. */
  serverName?: string;
  /** The token of a second-factor session, from `logIn`. */
  session?: string;
}

/**
 * Returns a client, which connects at its first call. Create one for your whole program.
 *
 * Without a source, uses `ROOKERY_CONTEXT_FILE`, `ROOKERY_CONTEXT` or the current context of the command line.
 */
export function connect(source?: ContextSource, options: ConnectOptions = {}): Client {
  const context = loadContext(source);
  context.session = options.session ?? context.session;
  return new Client(Caller.create(context, options, options.serverName));
}

/** A client of a cluster. It finds the nodes and leaders, fails over, and retries writes with the same request ID. */
export class Client {
  readonly #caller: Caller;

  /** @internal */
  constructor(caller: Caller) {
    this.#caller = caller;
  }

  /** Returns a database without checking that it exists. */
  database(name: string): Database {
    return new Database(this.#caller, name);
  }

  /** Returns a copy with other options. It shares the connections and the session. */
  with(options: ClientOptions): Client {
    return new Client(this.#caller.with(options));
  }

  /** Returns a copy for a unit of work, such as one web request. Its calls beyond `requestsPerUnitMax` fail. */
  unitOfWork(): Client {
    return new Client(this.#caller.inUnitOfWork());
  }

  /** Closes the connections of this client and its copies, and ends their calls and streams. */
  close(): void {
    this.#caller.cluster.close();
  }

  /** The known addresses, in the order in which they would be tried. */
  get addresses(): string[] {
    return this.#caller.candidates();
  }

  /** Returns the nodes, and adds their addresses to the known ones. */
  topology(options?: CallOptions) {
    return this.#caller.topology(options);
  }

  /** Returns the caller's identity and permissions. */
  whoAmI(options?: CallOptions): Promise<security.WhoAmIResponse> {
    return this.#caller.unary(certificates.whoAmI, {}, options);
  }

  /** Opens a second-factor session with a one-time code or a recovery code. All later calls use it. */
  async logIn(
    proof: string | { recoveryCode: string },
    options: { sessionSeconds?: number } & WriteOptions = {},
  ): Promise<{ token: string; expiresAt: Date }> {
    const request = {
      ...(typeof proof === "string" ? { code: proof } : proof),
      sessionSeconds: options.sessionSeconds,
    };
    const { sessionToken, expiresUnixMs } = await this.#caller.unary(secondFactor.logIn, request, options);
    this.#caller.cluster.session = sessionToken;
    return { token: sessionToken, expiresAt: new Date(Number(expiresUnixMs)) };
  }

  /** Ends the second-factor session on all nodes. */
  async logOut(options?: WriteOptions): Promise<void> {
    await this.#caller.unary(secondFactor.logOut, {}, options);
    this.#caller.cluster.session = undefined;
  }

  /** Creates a database, and waits until it has a leader. */
  async createDatabase(
    name: string,
    options: Omit<Init<database.CreateDatabaseRequest>, "name"> & WriteOptions = {},
  ): Promise<Database> {
    await this.#caller.unary(databases.createDatabase, { ...options, name }, options);
    return this.database(name);
  }

  /** Deletes a database: at once, or after `keepSeconds`, during which it can be restored. */
  async deleteDatabase(name: string, options: { keepSeconds?: number } & WriteOptions = {}): Promise<void> {
    await this.#caller.unary(databases.deleteDatabase, { name, keepSeconds: options.keepSeconds }, options);
  }

  /** Lists the databases that the caller may read. */
  listDatabases(options?: CallOptions): Cursor<database.Database> {
    return paged(
      (pageToken) => this.#caller.unary(databases.listDatabases, { pageToken }, options),
      (page) => page.databases,
    );
  }

  /** Generates and registers a certificate. Its package has the private key, and cannot be downloaded again. */
  generateCertificate(
    request: Init<security.GenerateCertificateRequest> & { name: string; clearance: security.Clearance },
    options?: WriteOptions,
  ): Promise<security.GenerateCertificateResponse> {
    return this.#caller.unary(certificates.generateCertificate, request, options);
  }

  listCertificates(
    filter?: Init<security.ListCertificatesRequest>,
    options?: CallOptions,
  ): Cursor<security.Certificate> {
    return paged(
      (pageToken) => this.#caller.unary(certificates.listCertificates, { ...filter, pageToken }, options),
      (page) => page.certificates,
    );
  }

  /** Disables a certificate. Once this has returned, every node refuses it. */
  async disableCertificate(thumbprint: string, options?: WriteOptions): Promise<void> {
    await this.#caller.unary(certificates.disableCertificate, { thumbprint }, options);
  }

  async enableCertificate(thumbprint: string, options?: WriteOptions): Promise<void> {
    await this.#caller.unary(certificates.enableCertificate, { thumbprint }, options);
  }

  /** Deletes a certificate. Once this has returned, every node refuses it. */
  async deleteCertificate(thumbprint: string, options?: WriteOptions): Promise<void> {
    await this.#caller.unary(certificates.deleteCertificate, { thumbprint }, options);
  }

  /** Returns the RPCs of a definition from `rookery/proto/…`, with the routing, retries and errors of this client. */
  service<D extends ServiceDefinition>(definition: D): Service<D> {
    return service(this.#caller, definition);
  }

  /** Returns the channel to the next node, for a generated stub. It has no retries, and is closed if that node fails. */
  channel(): ChannelInterface {
    try {
      return this.#caller.cluster.connection(this.addresses[0]!).client.getChannel();
    } catch (thrown) {
      throw Failure.from(thrown).error;
    }
  }
}
