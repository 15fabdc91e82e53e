/** A smaller batch costs more than single messages. */
export const MIN_BATCH = 4;

const FAST_MS = 50;
const SLOW_MS = 200;

/** Finds how many messages should share a transaction: more while batches are fast, fewer after a failure (W37). */
export class BatchSize {
  readonly #max: number;
  #size = 1;

  constructor(start: number, max: number) {
    this.#max = max;
    this.#set(start);
  }

  /** 1 if the messages should go one by one. */
  get current(): number {
    return this.#size < MIN_BATCH ? 1 : Math.floor(this.#size);
  }

  afterBatch(ms: number, count: number): void {
    if (ms > SLOW_MS) this.#set(Math.min(this.#size, (count * SLOW_MS) / ms));
    else if (ms <= FAST_MS && count >= this.current) this.#set(this.#size + 1);
  }

  afterFailedBatch(): void {
    this.#set(this.#size * 0.7);
  }

  afterSingle(ms: number): void {
    if (this.#size < MIN_BATCH && ms <= FAST_MS) this.#set(this.#size + 0.01);
  }

  /** Without the rounding, ten steps from 3.9 would end just below 4. */
  #set(size: number): void {
    this.#size = Math.min(Math.max(Math.round(size * 1e6) / 1e6, 1), this.#max);
  }
}
