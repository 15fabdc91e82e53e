// The messages that a broker's loop has read, but not yet finished (K1). This file knows neither the broker nor the
// database: it only says which messages may run.
//
// Each message has keys, and waits for its *predecessors*: for each key, the last unfinished message that was read
// before it. A message is in one of five states:
//
// | state | meaning | next state |
// |---|---|---|
// | blocked | It has an unfinished predecessor. | ready, or taken together with its predecessors |
// | ready | It has none. | taken |
// | taken | A task has it. | finished, set aside, or given back to be blocked or ready again |
// | set aside | Its transaction has rejected. | ready |
// | finished | The inbox has it, and the queue forgets it. | |
//
// No operation looks at more than the messages that it is given or returns, and their direct successors.

import { Heap } from "./heap.js";

/** What the queue must know about a message. Messages with a common key run one after the other. */
export interface Arrival<Message, Ticket> {
  readonly message: Message;
  /** What the loop needs to acknowledge the message. */
  readonly ticket: Ticket;
  readonly keys: readonly string[];
  readonly bytes: number;
}

/** How many messages a share may have. */
export interface Size {
  /** With so many, the share leaves other ready messages to other tasks. */
  readonly enough: number;
  /** Up to this, it still takes the messages that wait for its own, because no other task could run them. */
  readonly most: number;
}

interface Entry<Message, Ticket> extends Arrival<Message, Ticket> {
  /** Its place in the order of reading. */
  readonly number: number;
  /** A message that has two keys in common with this one counts twice, here and in `successors`. */
  predecessors: number;
  readonly successors: Entry<Message, Ticket>[];
  isTaken: boolean;
  wasSetAside: boolean;
}

export class Queue<Message extends object, Ticket> {
  /** In the order of reading. */
  readonly #unfinished = new Map<Message, Entry<Message, Ticket>>();
  readonly #ready = new Heap<Entry<Message, Ticket>>();
  /** In the order in which they were set aside. */
  readonly #aside: Entry<Message, Ticket>[] = [];
  /** The last unfinished message with each key. */
  readonly #newest = new Map<string, Entry<Message, Ticket>>();
  #nextNumber = 0;
  #bytes = 0;
  #taken = 0;

  get oldest(): Message | undefined {
    return this.#unfinished.keys().next().value;
  }

  get oldestReady(): Message | undefined {
    return this.#ready.lowest?.message;
  }

  /** The size of the unfinished messages. */
  get bytes(): number {
    return this.#bytes;
  }

  get unfinishedCount(): number {
    return this.#unfinished.size;
  }

  get asideCount(): number {
    return this.#aside.length;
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
    return choose<Message, Ticket>({ enough: count, most: count }, () => ready.next().value).length === count;
  }

  add(arrivals: readonly Arrival<Message, Ticket>[]): void {
    for (const { message, ticket, keys, bytes } of arrivals) {
      const entry: Entry<Message, Ticket> =
        { message, ticket, keys, bytes, number: this.#nextNumber++, predecessors: 0, successors: [], isTaken: false, wasSetAside: false };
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

  /**
   * Takes back the first message of a share, which no task gets until bringBack() is called. Returns whether that happens
   * to it for the first time.
   */
  setAside(message: Message): boolean {
    const entry = this.#untake(message);
    const isFirstTime = !entry.wasSetAside;
    entry.wasSetAside = true;
    this.#aside.push(entry);
    return isFirstTime;
  }

  /** Makes the message ready that has been set aside for longest, if there is one. */
  bringBack(): Message | undefined {
    const entry = this.#aside.shift();
    if (entry) this.#ready.add(entry);
    return entry?.message;
  }

  finish(message: Message): Ticket {
    const entry = this.#untake(message);
    this.#unfinished.delete(message);
    this.#bytes -= entry.bytes;
    for (const key of entry.keys) if (this.#newest.get(key) === entry) this.#newest.delete(key);
    for (const successor of entry.successors) if (--successor.predecessors === 0 && !successor.isTaken) this.#ready.add(successor);
    return entry.ticket;
  }

  #untake(message: Message): Entry<Message, Ticket> {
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
function choose<Message, Ticket>(
  { enough, most }: Size,
  nextReady: () => Entry<Message, Ticket> | undefined,
): Entry<Message, Ticket>[] {
  const chosen: Entry<Message, Ticket>[] = [];
  const followers: Entry<Message, Ticket>[] = [];
  const chosenPredecessors = new Map<Entry<Message, Ticket>, number>();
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
