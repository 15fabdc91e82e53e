// Decides which offset each partition may commit (K2). It calls no Kafka library.
//
// Each record that arrives gets a *ticket*, which the loop finishes when the inbox has the record. The rules are:
//
// 1. A partition's offset follows its oldest unfinished ticket, so no partition waits for another.
// 2. With the fallbackMode "latest", the offset is due as soon as the partition's start is known. The next owner of a
//    partition without an offset would skip all records that are left behind.
// 3. Tickets from before a rebalance still move the offset forwards. Otherwise a busy key would freeze it, because the
//    copies that the loop reads after the rebalance wait behind all the originals.
// 4. They stop doing that if the partition may have been rewound, because its records must then run again. A new *era*
//    begins, and the tickets of older eras only hold the offset back until they are finished.
// 5. Without an unfinished ticket, the offset also passes what the client has skipped, such as a transaction's marker.
//    Otherwise retention would make the offset of a quiet partition invalid, and "latest" would then skip records.

export interface Place {
  readonly topic: string;
  readonly partition: number;
}

export interface Offset extends Place {
  readonly offset: bigint;
  /** Lets the partition's next owner notice a truncated log. It is -1 if unknown. */
  readonly leaderEpoch: number;
}

/** Is the same for the records that are read in one go: from an assignment or a jump backwards until the next. */
export type Stint = object;

export interface Ticket {
  readonly of: Partition;
  readonly stint: Stint;
  readonly era: number;
  readonly offset: bigint;
  readonly leaderEpoch: number;
  isFinished: boolean;
}

class Partition {
  readonly place: Place;
  /** In the order of reading, from the oldest unfinished one on. */
  readonly tickets: Ticket[] = [];
  stint: Stint = {};
  era = 0;
  /** The inbox has all records before this offset. */
  reached: { offset: bigint; leaderEpoch: number } | undefined;
  /** A lower offset is in Kafka already, or would move the group's offset backwards. */
  lowestDue = 0n;
  /** The highest offset at which the group is known to have been. */
  known = 0n;
  /** The next record has at least this offset, unless the log was truncated. */
  nextToRead = 0n;
  isAssigned = false;
  isLost = false;

  constructor({ topic, partition }: Place) {
    this.place = { topic, partition };
  }

  beginEra(): void {
    this.era++;
    this.stint = {};
    this.reached = undefined;
    this.lowestDue = this.known = 0n;
  }

  reach({ era, leaderEpoch }: Pick<Ticket, "era" | "leaderEpoch">, offset: bigint): void {
    if (era === this.era && offset > (this.reached?.offset ?? -1n)) this.reached = { offset, leaderEpoch };
  }
}

export class Offsets {
  readonly #topics = new Map<string, Partition[]>();
  readonly #partitions: Partition[] = [];
  #unfinished = 0;
  #unacknowledged = 0;

  get unfinished(): number {
    return this.#unfinished;
  }

  /** The finished tickets behind an unfinished one. */
  get unacknowledged(): number {
    return this.#unacknowledged;
  }

  /** `start` is the group's offset. If the group has none, it is where the client begins to read, and can become due. */
  assign(place: Place, start: bigint): void {
    const partition = this.#partitionAt(place);
    if (partition.isLost || start < partition.known) partition.beginEra();
    partition.stint = {};
    partition.isAssigned = true;
    partition.isLost = false;
    partition.lowestDue = partition.known = partition.nextToRead = start;
  }

  /** The group has no offset for this assigned partition, which begins at `start`. */
  noteMissing(place: Place, start: bigint): void {
    const partition = this.#partitionAt(place);
    partition.reached ??= { offset: start, leaderEpoch: -1 };
    partition.lowestDue = partition.known = 0n;
  }

  revoke(isRevoked: (place: Place) => boolean): void {
    for (const it of this.#partitions) if (it.isAssigned && isRevoked(it.place)) it.isAssigned = false;
  }

  /** Kafka has removed this member. The group may be empty now, and only then can an operator rewind it. */
  loseAll(): void {
    for (const it of this.#partitions) [it.isAssigned, it.isLost] = [false, true];
  }

  read(record: Offset): Ticket {
    const { offset, leaderEpoch } = record;
    const partition = this.#partitionAt(record);
    if (offset < partition.nextToRead) partition.beginEra();
    partition.nextToRead = offset + 1n;
    const ticket = { of: partition, stint: partition.stint, era: partition.era, offset, leaderEpoch, isFinished: false };
    if (partition.tickets.push(ticket) === 1) this.#advance(partition);
    this.#unfinished++;
    return ticket;
  }

  finish(tickets: readonly Ticket[]): void {
    for (const it of tickets) it.isFinished = true;
    this.#unfinished -= tickets.length;
    this.#unacknowledged += tickets.length;
    for (const it of tickets) if (it === it.of.tickets[0]) this.#advance(it.of);
  }

  /** `position` is where the client fetches next. Each record before it must have a ticket. */
  notePosition(place: Place, position: bigint): void {
    const partition = this.#partitionAt(place);
    if (!partition.isAssigned || partition.tickets.length > 0 || position <= partition.nextToRead) return;
    partition.reach({ era: partition.era, leaderEpoch: -1 }, position);
  }

  /** Forgets records that the loop drops, and that the next stream reads again. No later record may have a ticket. */
  drop(tickets: readonly Ticket[]): void {
    for (const it of tickets) it.of.tickets.pop();
    this.#unfinished -= tickets.length;
  }

  /** Returns the offsets that the caller must commit, and then pass to noteCommitted(). */
  due(): Offset[] {
    return this.#partitions.flatMap(({ place, isAssigned, reached, lowestDue }) =>
      (isAssigned && reached && reached.offset >= lowestDue ? [{ ...place, ...reached }] : []));
  }

  /** Returns how far the inbox has the records of each partition, also if that was revoked since. */
  reached(): Offset[] {
    return this.#partitions.flatMap(({ place, isLost, reached }) => (reached && !isLost ? [{ ...place, ...reached }] : []));
  }

  noteCommitted(committed: Offset): void {
    const partition = this.#partitionAt(committed);
    [partition.known, partition.lowestDue] = [committed.offset, committed.offset + 1n];
  }

  /** Removes the tickets before the oldest unfinished one. */
  #advance(partition: Partition): void {
    const { tickets } = partition;
    let count = 0;
    for (let ticket; (ticket = tickets[count])?.isFinished; count++) partition.reach(ticket, ticket.offset + 1n);
    tickets.splice(0, count);
    this.#unacknowledged -= count;
    const [oldest] = tickets;
    if (oldest && oldest.offset > partition.known) partition.reach(oldest, oldest.offset);
  }

  #partitionAt(place: Place): Partition {
    const ofTopic = this.#topics.getOrInsert(place.topic, []);
    const known = ofTopic[place.partition];
    if (known) return known;
    const added = (ofTopic[place.partition] = new Partition(place));
    this.#partitions.push(added);
    return added;
  }
}
