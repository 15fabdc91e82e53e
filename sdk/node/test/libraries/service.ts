// Runs consume() for one test.

import assert from "node:assert/strict";
import type { TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import type { Consumer } from "sequential-inbox";
import { consume, type ConsumeOptions, type KafkaOptions } from "sequential-inbox/kafka";
import { TOPIC } from "./broker.js";

export class Service {
  /** Settles as the call does. */
  readonly ended: Promise<void>;
  readonly #stop = new AbortController();

  constructor(t: TestContext, consumer: Consumer, options: KafkaOptions, own: ConsumeOptions = {}) {
    this.ended = consume(consumer, options, [TOPIC], { ...own, signal: this.#stop.signal });
    this.ended.catch(() => {}); // until() or stop() reports it
    t.after(() => this.stop().catch(() => {}));
  }

  /** Fails as soon as the call rejects. */
  async until(condition: () => unknown): Promise<void> {
    const end = Date.now() + 120_000;
    while (!(await condition())) {
      assert(Date.now() < end, `it never became true: ${condition}`);
      await Promise.race([sleep(10), this.ended.then(() => assert.fail("the call has ended"))]);
    }
  }

  stop(): Promise<void> {
    this.#stop.abort();
    return this.ended;
  }
}
