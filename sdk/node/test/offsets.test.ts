// Plays histories of a Kafka group against `Offsets` (K2): random ones, and those that the packages share.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { internal, seeded } from "./internals.js";

const { Offsets } = internal("kafka/offsets");

interface Sent {
  readonly offset: number;
  isInInbox?: boolean;
}

/** One partition as the broker has it, and what our member does with it. */
class Partition {
  readonly place: { topic: string; partition: number };
  log: Sent[] = [];
  committed: number | undefined;
  /** Of our member, while it owns the partition. */
  position: number | undefined;
  /** From the oldest unfinished record on. */
  read: { ticket: { isFinished: boolean }; sent: Sent }[] = [];
  /** The offset that our member must commit, if the history is calm. */
  owed = 0;

  constructor(partition: number) {
    this.place = { topic: "orders", partition };
  }

  get end(): number {
    return (this.log.at(-1)?.offset ?? -1) + 1;
  }
}

class World {
  readonly partitions = [new Partition(0), new Partition(1)];
  readonly #random: (end: number) => number;
  /** In a calm history, the member only goes through rebalances in which it keeps its partitions. */
  readonly #isCalm: boolean;
  readonly #startsAtEnd: boolean;
  readonly #offsets;

  constructor(seed: number) {
    [this.#random, this.#isCalm, this.#startsAtEnd] = [seeded(seed), seed % 3 === 0, seed % 2 === 0];
    this.#offsets = new Offsets();
    for (const it of this.partitions) this.assign(it);
  }

  /** Compaction and transactions leave gaps. */
  produce(partition: Partition): void {
    partition.log.push({ offset: partition.end + [0, 0, 0, 2][this.#random(4)] });
  }

  read(partition: Partition): void {
    const sent = partition.log.find((it) => it.offset >= (partition.position ?? Infinity));
    if (!sent) return;
    partition.read.push({ ticket: this.#offsets.read({ ...partition.place, offset: BigInt(sent.offset), leaderEpoch: 0 }), sent });
    partition.position = sent.offset + 1;
  }

  finish(partition: Partition): void {
    const unfinished = partition.read.filter((it) => !it.ticket.isFinished);
    const chosen = unfinished.at(this.#random(unfinished.length) * this.#random(2));
    if (!chosen) return;
    chosen.sent.isInInbox = true;
    this.#offsets.finish([chosen.ticket]);
    for (; partition.read[0]?.ticket.isFinished; partition.read.shift()) partition.owed = Math.max(partition.owed, partition.read[0].sent.offset + 1);
  }

  commit(partition: Partition): void {
    const due = this.#offsets.due().find((it: Partition["place"]) => it.partition === partition.place.partition);
    if (due) {
      assert(partition.position !== undefined, "another member's partition");
      assert(due.offset >= (partition.committed ?? 0), "backwards");
      assert(partition.log.every((it) => it.isInInbox || it.offset >= due.offset), "lost");
      this.#offsets.noteCommitted(due);
      partition.committed = Number(due.offset);
    }
    assert(!this.#isCalm || partition.position === undefined || (partition.committed ?? 0) >= partition.owed, "frozen");
  }

  assign(partition: Partition): void {
    partition.position = partition.committed ?? 0;
    this.#offsets.assign(partition.place, BigInt(partition.position));
    if (!this.#startsAtEnd || partition.committed !== undefined) return;
    this.#offsets.noteMissing(partition.place, 0n);
    this.commit(partition);
    assert.equal(partition.committed, 0, "no offset");
  }

  rebalance(partition: Partition): void {
    if (partition.position === undefined) return this.assign(partition);
    this.#offsets.revoke((it: Partition["place"]) => it.partition === partition.place.partition);
    partition.position = undefined;
  }

  /** The stream fails, and the loop has not yet passed its last records on. */
  reopen(partition: Partition): void {
    if (partition.position === undefined) return;
    const tickets = partition.read.map((it) => it.ticket);
    const firstDroppable = tickets.map((it) => it.isFinished).lastIndexOf(true) + 1;
    this.#offsets.drop(partition.read.splice(Math.max(firstDroppable, tickets.length - 3)).map((it) => it.ticket));
    this.assign(partition);
  }

  letAnotherMemberRead(partition: Partition): void {
    if (partition.position !== undefined) return;
    for (const sent of partition.log.filter((it) => it.offset >= (partition.committed ?? 0)).slice(0, this.#random(20))) {
      [sent.isInInbox, partition.committed] = [true, sent.offset + 1];
    }
  }

  /** Kafka has removed the member, and the database forgets even records beyond the group's offset. */
  restoreAndRewind(): void {
    this.#offsets.loseAll();
    for (const partition of this.partitions) {
      const target = Math.max((partition.committed ?? 0) - [0, 3, 20][this.#random(3)], 0);
      [partition.position, partition.committed] = [undefined, target];
      for (const it of partition.log) it.isInInbox &&= it.offset < target;
    }
  }

  /** After an unclean election, other records have the offsets of some that the member has read. */
  truncate(partition: Partition): void {
    if (!partition.position) return;
    const cut = Math.max(partition.position - 1 - this.#random(10), 0);
    partition.log = [...partition.log.filter((it) => it.offset < cut), { offset: cut }];
    [partition.position, partition.committed] = [cut, Math.min(partition.committed ?? 0, cut)];
    this.read(partition);
  }

  step(): void {
    type Weighted = [(partition: Partition) => void, number];
    const calm: Weighted[] = [[this.produce, 20], [this.read, 40], [this.finish, 35], [this.commit, 10], [this.rebalance, 4], [this.reopen, 1]];
    const wild: Weighted[] = this.#isCalm ? [] : [[this.letAnotherMemberRead, 5], [this.restoreAndRewind, 1], [this.truncate, 1]];
    const actions = [...calm, ...wild].flatMap(([action, weight]) => Array(weight).fill(action));
    actions[this.#random(actions.length)].call(this, this.partitions[this.#random(2)]);
    const read = this.partitions.flatMap((it) => it.read);
    const finished = read.filter((it) => it.ticket.isFinished).length;
    assert.deepEqual([this.#offsets.unfinished, this.#offsets.unacknowledged], [read.length - finished, finished]);
  }

  drain(partition: Partition): void {
    if (partition.position === undefined) this.assign(partition);
    this.produce(partition);
    while (partition.read.length > 0 || partition.position !== partition.end) {
      this.read(partition);
      this.finish(partition);
    }
    this.commit(partition);
    assert.equal(partition.committed, partition.end, "a lag remains");
  }
}

test("no history loses a record, sets an offset back, or freezes it", () => {
  for (let seed = 0; seed < 60; seed++) {
    try {
      const world = new World(seed);
      for (let step = 0; step < 1500; step++) world.step();
      for (const it of world.partitions) world.drain(it);
    } catch (cause) {
      throw new Error(`seed ${seed}`, { cause });
    }
  }
});

interface History {
  name: string;
  steps: string[];
  not_in?: { node?: string };
}

/** tests/conformance/README.md explains the steps. */
function play(steps: string[]): void {
  const offsets = new Offsets();
  const unfinished: { record: string; ticket: unknown }[] = [];
  /** After a topic was created again, the reader opens a new stream, which assigns these partitions before their first record. */
  let reopening = new Set<string>();
  for (const [number, step] of steps.entries()) {
    const [action, ...words] = step.split(" ");
    const [name, value, , start] = words;
    const place = { topic: "orders", partition: "ab".indexOf(name) };
    switch (action) {
      case "assign":
        reopening.delete(name);
        offsets.assign(place, BigInt(value === "none" ? (start ?? 0) : value));
        if (start) offsets.noteMissing(place, BigInt(start));
        break;
      case "read":
        if (reopening.delete(name)) offsets.assign(place, 0n);
        unfinished.push({ record: name + value, ticket: offsets.read({ ...place, offset: BigInt(value), leaderEpoch: 0 }) });
        break;
      case "finish":
        offsets.finish([unfinished.splice(unfinished.findIndex((it) => it.record === name + value), 1)[0].ticket]);
        break;
      case "revoke":
        offsets.revoke((it: typeof place) => it.partition === place.partition);
        break;
      case "lose":
        offsets.loseAll();
        break;
      case "idle":
        offsets.notePosition(place, BigInt(value));
        break;
      case "recreate":
        offsets.loseAll();
        reopening = new Set("ab");
        break;
      case "commit": {
        const due: { partition: number; offset: bigint }[] = offsets.due();
        assert.deepEqual(due.map((it) => `${"ab"[it.partition]}=${it.offset}`).sort(), words, `step ${number}`);
        for (const it of due) offsets.noteCommitted(it);
        break;
      }
      default:
        assert.fail(`unknown step: ${step}`);
    }
  }
}

const histories: History[] = JSON.parse(readFileSync("../../../../tests/conformance/offsets.json", "utf8"));
for (const { name, steps } of histories.filter((it) => !it.not_in?.node)) test(name, () => play(steps));
