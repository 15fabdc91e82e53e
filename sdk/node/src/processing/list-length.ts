/** A list's fixed cost equals that of about 50 messages, so shorter lists would cost more than their failures save. */
const MIN_LENGTH = 80;
/** About one list in so many fails. */
const LISTS_PER_FAILURE = 3;
/** Each new run moves the average by this part of their difference. */
const SMOOTHING = 4;

/** Shortens a bulk handler's lists while messages fail, because each failure rolls a whole list back (W45). */
export class ListLength {
  readonly #max: number;
  /** How many messages have finished since the last failure. */
  #run = 0;
  /** The moving average of the runs between failures, unless none has failed lately. */
  #gap: number | undefined;

  constructor(max: number) {
    this.#max = max;
  }

  get current(): number {
    if (this.#gap === undefined) return this.#max;
    const length = Math.floor(Math.max(this.#gap, this.#run) / LISTS_PER_FAILURE);
    return Math.min(Math.max(length, MIN_LENGTH), this.#max);
  }

  afterFinished(count: number): void {
    this.#run += count;
    if (this.#run >= LISTS_PER_FAILURE * this.#max) this.#gap = undefined;
  }

  /** Is called if a message's handler has failed, and not for an outage. */
  afterFailure(): void {
    this.#gap = this.#gap === undefined ? this.#run : this.#gap + (this.#run - this.#gap) / SMOOTHING;
    this.#run = 0;
  }
}
