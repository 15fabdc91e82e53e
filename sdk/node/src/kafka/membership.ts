// Knows whether the loop is in its group, for a readiness probe. "The client" is the Consumer of @platformatic/kafka.
//
// The client reports no loss while a broker is silent, so each answer of the group's coordinator counts only for as long
// as Kafka keeps a member without hearing from it.

import type * as Kafka from "@platformatic/kafka" with { "resolution-mode": "import" };
import { now } from "../inbox/time.js";

/** Kafka's own default. With the group protocol "consumer", only the broker knows the timeout. */
const DEFAULT_SESSION_MS = 45_000;
/** A member sends no heartbeats during a rebalance, and stays ready for so long. */
const REBALANCE_MS = 30_000;

export class Membership {
  #endsAt = -Infinity;
  #isRebalancing = false;

  constructor(kafka: Kafka.Consumer, sessionMs = DEFAULT_SESSION_MS) {
    const renew = (): void => {
      if (kafka.isActive()) [this.#endsAt, this.#isRebalancing] = [now() + sessionMs, false];
    };
    kafka.on("consumer:group:join", renew).on("consumer:heartbeat:end", renew);
    kafka.on("consumer:group:lost", () => this.lose());
    kafka.on("consumer:group:rebalance", () => {
      if (this.isIntact && !this.#isRebalancing) [this.#endsAt, this.#isRebalancing] = [now() + REBALANCE_MS, true];
    });
  }

  get isIntact(): boolean {
    return now() < this.#endsAt;
  }

  lose(): void {
    this.#endsAt = -Infinity;
  }
}
