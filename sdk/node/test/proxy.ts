// A TCP proxy for the tests' server, which can hold back the answer of one round trip.

import { once } from "node:events";
import { connect, createServer, type AddressInfo, type Socket } from "node:net";
import pg from "pg";
import { connectionString } from "./support.js";

/** The server has run the statement, and the client waits for its answer. */
export interface Held {
  deliver(): void;
  cut(): void;
}

const { host, port, user, password, database } = new pg.Client({ connectionString });

export class HoldingProxy {
  readonly #server = createServer({ noDelay: true }, (client) => this.#relay(client));
  #plan: { answersBefore: number; onHeld(held: Held): void } | undefined;

  /** Returns the settings that lead through the proxy. */
  async listen(): Promise<pg.PoolConfig> {
    await once(this.#server.listen(0, "127.0.0.1").unref(), "listening");
    return { host: "127.0.0.1", port: (this.#server.address() as AddressInfo).port, user, password, database };
  }

  hold(answersBefore: number): Promise<Held> {
    return new Promise((onHeld) => (this.#plan = { answersBefore, onHeld }));
  }

  holdNothing(): void {
    this.#plan = undefined;
  }

  #relay(client: Socket): void {
    const server = host.startsWith("/") ? connect(`${host}/.s.PGSQL.${port}`) : connect({ host, port, noDelay: true });
    const cut = (): void => [client, server].forEach((it) => it.destroy());
    let hasAsked = false;
    client.on("error", cut).on("close", cut).on("data", () => (hasAsked = true)).pipe(server);
    server.on("error", cut).on("data", () => {
      if (hasAsked && this.#plan && this.#plan.answersBefore-- === 0) {
        client.cork();
        this.#plan.onHeld({ deliver: () => client.uncork(), cut });
      }
      hasAsked = false;
    }).pipe(client);
  }
}
