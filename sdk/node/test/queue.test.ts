// Compares the Kafka loop's queue with a model that looks at all messages, while tasks take, finish and give back at random.

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { test } from "node:test";

// The package does not export it.
const { Queue } = createRequire(createRequire(import.meta.url).resolve("sequential-inbox"))("./queue.js");

const LIMITS = { unfinished: 30, bytes: 400, unacknowledged: 60 };
const TASKS = 4;

interface Modelled {
  readonly number: number;
  readonly keys: string[];
  readonly bytes: number;
  /** The share that has it, if a task has taken it. */
  share?: Modelled[];
}

/** A poll's receipt is the number that follows its last message. */
class World {
  readonly queue = new Queue(LIMITS);
  readonly shares: Modelled[][] = Array.from({ length: TASKS }, () => []);
  /** In the order of reading. */
  unfinished: Modelled[] = [];
  unacknowledgedPolls: number[] = [];
  added = 0;
  acknowledged = 0;
  /** The limits that have stopped the reading. */
  readonly reached = new Set<string>();
  #state: number;
  readonly #contexts: number;
  readonly #ids: number;

  constructor(seed: number) {
    this.#state = seed;
    this.#contexts = [1, 3, 100][seed % 3];
    this.#ids = [10, 1000][seed % 2];
  }

  /** Returns an integer from 0 to `end - 1`, from a linear congruential generator. */
  random(end: number): number {
    this.#state = (Math.imul(this.#state, 1_664_525) + 1_013_904_223) >>> 0;
    return Math.floor((this.#state / 2 ** 32) * end);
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
    this.unacknowledgedPolls.push(this.added);
    this.queue.addPoll(poll.map((message) => ({ message, keys: message.keys, bytes: message.bytes })), this.added);
  }

  take(share: Modelled[]): void {
    const most = 1 + this.random(9);
    const enough = 1 + this.random(most);
    const ready = this.unfinished.filter((it) => !it.share && this.mayRun(it));
    assert.equal(this.queue.readyCount, ready.length);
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
    this.queue.finish(message);
  }

  giveBack(share: Modelled[], kept: number): void {
    for (const message of share.splice(kept)) {
      message.share = undefined;
      this.queue.giveBack(message);
    }
  }

  checkOffsetsAndBounds(): void {
    const oldest = this.unfinished[0]?.number ?? this.added;
    const finishedPolls = this.unacknowledgedPolls.filter((end) => end <= oldest);
    assert.deepEqual(this.queue.acknowledge(), finishedPolls, "offsets");
    this.unacknowledgedPolls.splice(0, finishedPolls.length);
    this.acknowledged = finishedPolls.at(-1) ?? this.acknowledged;

    const unfinished = this.unfinished.length;
    const bytes = this.unfinished.reduce((sum, it) => sum + it.bytes, 0);
    const used = { unfinished, bytes, unacknowledged: this.added - this.acknowledged - unfinished };
    const reached = (["unfinished", "bytes", "unacknowledged"] as const).filter((it) => used[it] >= LIMITS[it]);
    if (reached.length === 1) this.reached.add(reached[0]);
    assert.equal(this.queue.hasRoom, reached.length === 0, "bounds");
    assert.deepEqual([this.queue.unfinishedCount, this.queue.takenCount], [unfinished, this.shares.flat().length]);
  }

  /** The first task is slow, so that finished messages pile up behind its share. */
  step(): void {
    const [share, action] = [this.shares[this.random(TASKS)], this.random(10)];
    if (action < 2 && this.queue.hasRoom) this.read();
    else if (share.length === 0) this.take(share);
    else if (share === this.shares[0] && this.random(50) > 0) return;
    else if (action === 2) this.giveBack(share, this.random(share.length + 1));
    else this.finish(share);
    this.checkOffsetsAndBounds();
  }

  drain(): void {
    for (const share of this.shares) this.giveBack(share, 0);
    for (const [share] = this.shares; this.queue.readyCount > 0; ) {
      this.take(share);
      while (share.length > 0) this.finish(share);
    }
    this.checkOffsetsAndBounds();
  }
}

test("random histories keep order, bounds, progress and offsets", () => {
  const reached = new Set<string>();
  for (let seed = 0; seed < 18; seed++) {
    const world = new World(seed);
    try {
      for (let step = 0; step < 800; step++) world.step();
      world.drain();
      assert.equal(world.acknowledged, world.added);
    } catch (cause) {
      throw new Error(`seed ${seed}`, { cause });
    }
    for (const limit of world.reached) reached.add(limit);
  }
  assert.deepEqual(reached, new Set(Object.keys(LIMITS)), "each limit has been the only one to stop the reading");
});

test("a share takes whole contexts, and leaves the others", () => {
  const queue = new Queue(LIMITS);
  queue.addPoll([..."abcabcabcddddddd"].map((key) => ({ message: { key }, keys: [key], bytes: 0 })), undefined);
  const take = (): string => queue.take({ enough: 2, most: 5 }).map((it: { key: string }) => it.key).join("");
  assert.deepEqual([take(), take(), take(), take(), take()], ["aaa", "bbb", "ccc", "ddddd", ""]);
});
