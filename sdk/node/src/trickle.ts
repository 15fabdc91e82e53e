// Lets a bulk consumer's workers collect messages that are released one by one (W44). A list has a fixed cost, so polling
// without a pause would spend the server's time on lists of one or two messages.
//
// A short poll is a *trickle*, and starts a pause. When its list has finished, the workers *follow up* with one poll at
// once. If that returns a context of the list again, the context has a backlog, and the pause ends.
//
// The follow-up misses a busy context if the broker's reader has locked it just then. A context of the last two polls that
// found anything therefore counts too. Otherwise the reader would store its messages faster than they drain.

import { now } from "./time.js";

export const PAUSE_MS = 100;
/** After a crash, polls alternate between one suspect and a few other messages. For so long, they count as a backlog. */
const AFTER_SUSPECT_MS = 1000;

/**
 * What a poll has found. The broker's reader yields only to a backlog, and all polls for a single-message handler count
 * as one. A late trickle is one in a follow-up. It gets none of its own, or there would never be a pause.
 */
export type Flow = "backlog" | "trickle" | "late trickle";

/** One for each message. */
type Contexts = readonly (string | null)[];

export class Trickle {
  /** Until that follow-up has ended, the reader yields, and so keeps its locks off it. */
  followsBacklog = false;
  readonly #enough: number;
  readonly #pauseMs: number;
  #pausedUntil = -Infinity;
  #suspectAt = -Infinity;
  /** Whether a put or a finished list is waiting for a poll. That goes before the pause. */
  #owesPoll = false;
  /** The contexts that the next poll follows up, and those that the running one does. */
  #finished = new Set<string | null>();
  #followed = new Set<string | null>();
  /** Those of the last two polls that found any. */
  #recent: Set<string | null>[] = [];

  /** A poll with fewer than `enough` messages is short. For a single-message handler, that is 0. */
  constructor(enough: number, pauseMs: number) {
    this.#enough = enough;
    this.#pauseMs = pauseMs;
  }

  get msLeft(): number {
    return this.#owesPoll ? 0 : Math.max(this.#pausedUntil - now(), 0);
  }

  isShort(contexts: Contexts): boolean {
    return contexts.length < this.#enough;
  }

  beginPoll(): void {
    this.#owesPoll = false;
    this.#followed = this.#finished;
    this.#finished = new Set();
  }

  noteSuspect(): void {
    this.#suspectAt = now();
  }

  endPoll(contexts: Contexts): Flow {
    this.followsBacklog &&= this.#finished.size > 0;
    if (contexts.length === 0 || this.#enough === 0) return "backlog";
    const isBusy = [this.#followed, ...this.#recent].some((known) => contexts.some((it) => known.has(it)));
    this.#recent = [...this.#recent.slice(-1), new Set(contexts)];
    const hasSuspects = now() < this.#suspectAt + AFTER_SUSPECT_MS;
    if (hasSuspects || isBusy || !this.isShort(contexts)) {
      this.#pausedUntil = -Infinity;
      return "backlog";
    }
    this.#pausedUntil = now() + this.#pauseMs;
    return this.#followed.size > 0 ? "late trickle" : "trickle";
  }

  endList(flow: Flow, contexts: Contexts): void {
    if (this.#enough === 0 || flow === "late trickle") return;
    this.#owesPoll = true;
    this.followsBacklog ||= flow === "backlog";
    for (const context of contexts) this.#finished.add(context);
  }

  interrupt(): void {
    this.#owesPoll = true;
  }
}
