// Compares the Kafka loop's queue with a model that looks at all messages, while tasks take, finish and give back at random.

import assert from "node:assert/strict";
import { test } from "node:test";
import { internal, seeded } from "./internals.js";

const { Queue } = internal("scheduler/queue");

const TASKS = 4;

interface Modelled {
  readonly number: number;
  readonly keys: string[];
  readonly bytes: number;
  wasSetAside?: boolean;
  /** The share that has it if a task has taken it, or the list of those that are set aside. */
  share?: Modelled[];
}

/** A message's ticket is its number. */
class World {
  readonly queue = new Queue();
  readonly shares: Modelled[][] = Array.from({ length: TASKS }, () => []);
  /** In the order of reading. */
  unfinished: Modelled[] = [];
  readonly aside: Modelled[] = [];
  added = 0;
  readonly random: (end: number) => number;
  readonly #contexts: number;
  readonly #ids: number;

  constructor(seed: number) {
    this.random = seeded(seed);
    this.#contexts = [1, 3, 100][seed % 3];
    this.#ids = [10, 1000][seed % 2];
  }

  /** Whether each earlier message with one of its keys is finished, or in this share. */
  mayRun(message: Modelled, share?: Modelled[]): boolean {
    const predecessors = this.unfinished.filter((it) => it.number < message.number && it.keys.some((key) => message.keys.includes(key)));
    return predecessors.every((it) => share !== undefined && it.share === share);
  }

  read(): void {
    const poll = Array.from({ length: this.random(8) }, (): Modelled => {
      const context = this.random(5) > 0 ? [`context ${this.random(this.#contexts)}`] : [];
      return { number: this.added++, keys: [`id ${this.random(this.#ids)}`, ...context], bytes: this.random(30) };
    });
    this.unfinished.push(...poll);
    this.queue.add(poll.map((message) => ({ message, ticket: message.number, keys: message.keys, bytes: message.bytes })));
  }

  take(share: Modelled[]): void {
    const most = 1 + this.random(9);
    const enough = 1 + this.random(most);
    const ready = this.unfinished.filter((it) => !it.share && this.mayRun(it));
    assert.deepEqual([this.queue.readyCount, this.queue.oldestReady], [ready.length, ready[0]]);
    const canFill = this.queue.canFill(enough);
    const taken: Modelled[] = this.queue.take({ enough, most });
    assert(taken.length <= most && canFill === taken.length >= enough, "size");
    assert.equal(taken[0], ready[0], "progress");
    for (const message of taken) {
      assert(!message.share && this.mayRun(message, share) && message.number > (share.at(-1)?.number ?? -1), "order");
      message.share = share;
      share.push(message);
    }
    assert(canFill || !this.unfinished.some((it) => !it.share && this.mayRun(it, share)), "a short share");
  }

  finish(share: Modelled[]): void {
    const message = share.shift() ?? assert.fail();
    assert(this.mayRun(message), "order");
    this.unfinished = this.unfinished.filter((it) => it !== message);
    assert.equal(this.queue.finish(message), message.number);
  }

  giveBack(share: Modelled[], kept: number): void {
    for (const message of share.splice(kept)) {
      message.share = undefined;
      this.queue.giveBack(message);
    }
  }

  setAside(share: Modelled[]): void {
    this.giveBack(share, 1);
    const message = share.pop() ?? assert.fail();
    assert.equal(this.queue.setAside(message), !message.wasSetAside);
    [message.share, message.wasSetAside] = [this.aside, true];
    this.aside.push(message);
  }

  bringBack(): void {
    const message = this.aside.shift();
    assert.equal(this.queue.bringBack(), message);
    if (message) message.share = undefined;
  }

  checkCounts(): void {
    const { oldest, bytes, unfinishedCount, takenCount, asideCount } = this.queue;
    assert.deepEqual([oldest, bytes], [this.unfinished[0], this.unfinished.reduce((sum, it) => sum + it.bytes, 0)]);
    assert.deepEqual([unfinishedCount, takenCount, asideCount], [this.unfinished.length, this.shares.flat().length, this.aside.length]);
  }

  /** The first task is slow, so that messages pile up behind its share. */
  step(): void {
    const [share, action] = [this.shares[this.random(TASKS)], this.random(10)];
    if (action < 2 && this.unfinished.length < 30) this.read();
    else if (action === 3) this.bringBack();
    else if (share.length === 0) this.take(share);
    else if (share === this.shares[0] && this.random(50) > 0) return;
    else if (action === 2) this.giveBack(share, this.random(share.length + 1));
    else if (action === 4) this.setAside(share);
    else this.finish(share);
    this.checkCounts();
  }

  drain(): void {
    for (const share of this.shares) this.giveBack(share, 0);
    while (this.aside.length > 0) this.bringBack();
    for (const [share] = this.shares; this.queue.readyCount > 0; ) {
      this.take(share);
      while (share.length > 0) this.finish(share);
    }
    this.checkCounts();
  }
}

test("random histories keep order and progress", () => {
  for (let seed = 0; seed < 18; seed++) {
    const world = new World(seed);
    try {
      for (let step = 0; step < 800; step++) world.step();
      world.drain();
      assert.deepEqual(world.unfinished, []);
    } catch (cause) {
      throw new Error(`seed ${seed}`, { cause });
    }
  }
});

test("a share takes whole contexts, and leaves the others", () => {
  const queue = new Queue();
  queue.add([..."abcabcabcddddddd"].map((key) => ({ message: { key }, keys: [key], bytes: 0 })));
  const take = (): string => queue.take({ enough: 2, most: 5 }).map((it: { key: string }) => it.key).join("");
  assert.deepEqual([take(), take(), take(), take(), take()], ["aaa", "bbb", "ccc", "ddddd", ""]);
});
