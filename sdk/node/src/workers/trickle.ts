// Lets a bulk consumer's workers collect stored messages that become due one by one (W44). Each list has a fixed cost,
// so polling without a pause would spend the server's time on lists of one or two messages.
//
// A poll that returns only a few messages is a *trickle*, and starts a pause. When those messages have finished, the
// workers *follow up* with one poll at once. If that returns one of their contexts again, the context has a backlog,
// and the pause ends.
//
// A poll skips a context that the broker's loop has locked at that moment, so the follow-up can miss a backlog. A
// context of the last two polls that found anything therefore ends the pause too. Otherwise the loop would store that
// context's messages faster than the workers drain them.

import { now } from "../inbox/time.js";

export const PAUSE_MS = 100;
/**
 * After a crash, polls alternate between one suspect, whose lease has expired, and a few other messages. There can be
 * thousands, so all polls count as a backlog for this long after a suspect.
 */
const AFTER_SUSPECT_MS = 1000;

/**
 * What a poll has found. The broker's loop slows down only for a backlog. Without a bulk handler, every poll counts as
 * one. A late trickle is a trickle that a follow-up has found. It is not followed up again, or there would never be a
 * pause.
 */
export type Flow = "backlog" | "trickle" | "late trickle";

/** The context of each message of a poll or a list. */
type Contexts = readonly (string | null)[];

export class Trickle {
  /**
   * Whether the list of a backlog has finished, and its follow-up has not. The broker's loop keeps waiting meanwhile,
   * so that its locks do not hide the context from that poll.
   */
  followsBacklog = false;
  readonly #enough: number;
  readonly #pauseMs: number;
  #pausedUntil = -Infinity;
  #suspectAt = -Infinity;
  /** Whether put() or a finished list has asked for a poll. That poll runs even during a pause. */
  #owesPoll = false;
  /** The contexts that the next poll follows up, and those that the running one does. */
  #finished = new Set<string | null>();
  #followed = new Set<string | null>();
  /** The contexts of the last two polls that found any messages. */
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
