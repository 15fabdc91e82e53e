// The messages that a broker's loop has read, but not yet finished (K1). This file knows neither the broker nor the
// database: it says which messages may run, which polls may be acknowledged, and whether the loop may read on.
//
// Each message has keys, and waits for its *predecessors*: for each key, the last unfinished message that was read
// before it. A message is in one of four states:
//
// | state | meaning | next state |
// |---|---|---|
// | blocked | It has an unfinished predecessor. | ready, or taken together with its predecessors |
// | ready | It has none. | taken |
// | taken | A task has it. | finished, or given back to be blocked or ready again |
// | finished | The inbox has it. The queue keeps only its poll's receipt. | |
//
// No operation looks at more than the messages that it is given or returns, and their direct successors.

import { Heap } from "./heap.js";

/** What the queue must know about a message. Messages with a common key run one after the other. */
export interface Arrival<Message> {
  readonly message: Message;
  readonly keys: readonly string[];
  readonly bytes: number;
}

/** The loop stops reading while one of these is reached. Its last poll can exceed them. */
export interface Limits {
  readonly unfinished: number;
  /** The size of the unfinished messages. */
  readonly bytes: number;
  /** Finished messages that wait behind an unfinished one. After a crash, the broker delivers them all again. */
  readonly unacknowledged: number;
}

/** How many messages a share may have. */
export interface Size {
  /** With so many, the share leaves other ready messages to other tasks. */
  readonly enough: number;
  /** Up to this, it still takes the messages that wait for its own, because no other task could run them. */
  readonly most: number;
}

interface Poll<Receipt> {
  readonly receipt: Receipt;
  readonly length: number;
  unfinished: number;
}

interface Entry<Message> extends Arrival<Message> {
  /** Its place in the order of reading. */
  readonly number: number;
  readonly poll: Poll<unknown>;
  /** A message that has two keys in common with this one counts twice, here and in `successors`. */
  predecessors: number;
  readonly successors: Entry<Message>[];
  isTaken: boolean;
}

/** A *receipt* is what the broker's loop needs to acknowledge one poll. */
export class Queue<Message extends object, Receipt> {
  readonly #limits: Limits;
  readonly #unfinished = new Map<Message, Entry<Message>>();
  readonly #ready = new Heap<Entry<Message>>();
  /** The last unfinished message with each key. */
  readonly #newest = new Map<string, Entry<Message>>();
  /** The polls that are not acknowledged, oldest first. */
  readonly #polls: Poll<Receipt>[] = [];
  #nextNumber = 0;
  #bytes = 0;
  #taken = 0;
  #unacknowledged = 0;

  constructor(limits: Limits) {
    this.#limits = limits;
  }

  get hasRoom(): boolean {
    const { unfinished, bytes, unacknowledged } = this.#limits;
    return this.#unfinished.size < unfinished && this.#bytes < bytes && this.#unacknowledged < unacknowledged;
  }

  get unfinishedCount(): number {
    return this.#unfinished.size;
  }

  get readyCount(): number {
    return this.#ready.size;
  }

  get takenCount(): number {
    return this.#taken;
  }

  /** Returns whether a share could have so many messages. That does not depend on the order in which they are chosen. */
  canFill(count: number): boolean {
    const ready = this.#ready.values();
    return choose<Message>({ enough: count, most: count }, () => ready.next().value).length === count;
  }

  addPoll(arrivals: readonly Arrival<Message>[], receipt: Receipt): void {
    const poll = { receipt, length: arrivals.length, unfinished: arrivals.length };
    this.#polls.push(poll);
    for (const { message, keys, bytes } of arrivals) {
      const entry: Entry<Message> = { message, keys, bytes, number: this.#nextNumber++, poll, predecessors: 0, successors: [], isTaken: false };
      for (const key of keys) {
        const previous = this.#newest.get(key);
        previous?.successors.push(entry);
        if (previous) entry.predecessors++;
        this.#newest.set(key, entry);
      }
      if (entry.predecessors === 0) this.#ready.add(entry);
      this.#unfinished.set(message, entry);
      this.#bytes += bytes;
    }
  }

  /**
   * Returns a *share*: messages that one task may run in this order, beginning with the oldest ready one. The task must
   * finish them from the first one on, and can give them back from the last one on.
   */
  take(size: Size): Message[] {
    const share = choose(size, () => this.#ready.removeLowest());
    for (const entry of share) entry.isTaken = true;
    this.#taken += share.length;
    return share.sort((a, b) => a.number - b.number).map((it) => it.message);
  }

  giveBack(message: Message): void {
    const entry = this.#untake(message);
    if (entry.predecessors === 0) this.#ready.add(entry);
  }

  finish(message: Message): void {
    const entry = this.#untake(message);
    this.#unfinished.delete(message);
    this.#bytes -= entry.bytes;
    this.#unacknowledged++;
    entry.poll.unfinished--;
    for (const key of entry.keys) if (this.#newest.get(key) === entry) this.#newest.delete(key);
    for (const successor of entry.successors) if (--successor.predecessors === 0 && !successor.isTaken) this.#ready.add(successor);
  }

  /** Removes the polls before the oldest one with an unfinished message, and returns their receipts in order. */
  acknowledge(): Receipt[] {
    let count = 0;
    while (this.#polls[count]?.unfinished === 0) count++;
    const polls = this.#polls.splice(0, count);
    for (const { length } of polls) this.#unacknowledged -= length;
    return polls.map((it) => it.receipt);
  }

  #untake(message: Message): Entry<Message> {
    const entry = this.#unfinished.get(message)!;
    entry.isTaken = false;
    this.#taken--;
    return entry;
  }
}

/**
 * Chooses a ready message, all that wait only for chosen ones, and then the next ready message. A share thus holds as
 * few keys as possible, and leaves the others to other tasks.
 */
function choose<Message>({ enough, most }: Size, nextReady: () => Entry<Message> | undefined): Entry<Message>[] {
  const chosen: Entry<Message>[] = [];
  const followers: Entry<Message>[] = [];
  const chosenPredecessors = new Map<Entry<Message>, number>();
  while (chosen.length < most) {
    const entry = followers.pop() ?? (chosen.length < enough ? nextReady() : undefined);
    if (entry === undefined) break;
    chosen.push(entry);
    for (const successor of entry.successors) {
      const count = (chosenPredecessors.get(successor) ?? 0) + 1;
      chosenPredecessors.set(successor, count);
      if (count === successor.predecessors) followers.push(successor);
    }
  }
  return chosen;
}
