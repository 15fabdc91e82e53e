// What the tests of consume() share: records, a handler that waits for the test, and waits for the loop.

import type { TestContext } from "node:test";
import type pg from "pg";
import type { Message } from "sequential-inbox";
import { book, ledger } from "../support.js";
import type { Broker, Sent } from "./broker.js";
import type { Service } from "./service.js";

/** A handler that books each message, but waits before those whose id ends with "!". */
export class Holding {
  readonly started: string[] = [];
  release = (): void => {};
  readonly #released = new Promise<void>((resolve) => (this.release = resolve));

  constructor(t: TestContext) {
    t.after(this.release);
  }

  readonly handle = async (db: pg.PoolClient, message: Message): Promise<void> => {
    this.started.push(String(message.id));
    if (message.id?.endsWith("!")) await this.#released;
    await book(db, message);
  };
}

/** The first letter of an id is its key. */
export const records = (ids: string): Sent[] => ids.split(" ").map((id) => ({ id, key: id[0] }));

export const many = (count: number, record: Omit<Sent, "id">): Sent[] =>
  Array.from({ length: count }, (_, index) => ({ id: `m${index}`, ...record }));

export const booked = (service: Service, count: number): Promise<void> => service.until(async () => (await ledger()).length >= count);

/** Waits until the member has sent ten more heartbeats, after each of which it commits what it may. */
export function afterHeartbeats(service: Service, broker: Broker): Promise<void> {
  const end = broker.heartbeats + 10;
  return service.until(() => broker.heartbeats >= end);
}
