/** A batch of fewer messages costs more than running them one by one. */
export const MIN_BATCH = 4;

const FAST_SINGLE_MS = 50;
const FAST_BATCH_MS = 150;
const SLOW_MS = 200;
const FIRST_STEP = 0.01;
const MIN_STEP = 0.0001;

/** Finds how many messages should share a transaction: more while batches are fast, fewer after a failure (W37). */
export class BatchSize {
  readonly #max: number;
  #size = 1;
  /** How often the size has fallen below MIN_BATCH since a batch has succeeded. */
  #falls = 0;
  #generation = 0;

  constructor(start: number, max: number) {
    this.#max = max;
    this.#set(start);
  }

  /** 1 if the messages should go one by one. */
  get current(): number {
    return this.#size < MIN_BATCH ? 1 : Math.floor(this.#size);
  }

  /**
   * Counts how often the size was lowered. A batch notes it at its start. One stall of the server slows all running
   * batches, and must lower the size only once, so a batch of an earlier generation cannot lower it again.
   */
  get generation(): number {
    return this.#generation;
  }

  get keepsFailing(): boolean {
    return this.#falls >= 3;
  }

  afterBatch(generation: number, ms: number, count: number): void {
    this.#falls = 0;
    if (ms > SLOW_MS && generation === this.#generation) this.#set(this.#fitting(ms, count));
    else if (ms <= FAST_BATCH_MS && count >= this.current) this.#set(this.#size + 1);
  }

  /** `count` is the number of messages up to the one that has failed, or all of them if that is unknown. */
  afterFailedBatch(generation: number, ms: number, count: number): void {
    if (generation === this.#generation) this.#set(this.#fitting(ms, count) * 0.7);
  }

  afterSingle(ms: number): void {
    const step = Math.max(FIRST_STEP / 2 ** Math.max(this.#falls - 1, 0), MIN_STEP);
    if (this.#size < MIN_BATCH && ms <= FAST_SINGLE_MS) this.#set(this.#size + step);
  }

  #fitting(ms: number, count: number): number {
    return ms > SLOW_MS ? Math.min(this.#size, (count * SLOW_MS) / ms) : this.#size;
  }

  /** Rounds the size, because ten steps of 0.01 from 3.9 would otherwise end just below 4. */
  #set(size: number): void {
    const next = Math.min(Math.max(Math.round(size * 1e6) / 1e6, 1), this.#max);
    if (next < MIN_BATCH && this.#size >= MIN_BATCH) this.#falls++;
    if (next < this.#size) this.#generation++;
    this.#size = next;
  }
}
