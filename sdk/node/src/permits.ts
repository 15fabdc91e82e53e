// A fair semaphore for each pool, which the concurrent tasks and the workers of all its consumers share (W42). They wait
// here, and not in the pool, which has a timeout. One connection stays free, or handlers that use the pool would deadlock.

import { AsyncLocalStorage } from "node:async_hooks";
import type { Pool } from "pg";
import { onAbort } from "./signals.js";

/** A timer or a branch can inherit this context, and outlive the permit. */
const current = new AsyncLocalStorage<{ isHeld: boolean }>();

/** Whether the caller runs within a permit. If it waited for another one, it could wait for itself. */
export const holdsPermit = (): boolean => current.getStore()?.isHeld ?? false;

export class Permits {
  static readonly unlimited = new Permits(Infinity);
  static readonly #all = new WeakMap<Pool, Permits>();
  readonly total: number;
  readonly #waiting = new Set<() => void>();
  #free: number;

  /** Only a consumer with `concurrency` calls this, so that a program without that option keeps all its workers. */
  static limit(pool: Pool): void {
    if (!this.#all.has(pool)) this.#all.set(pool, new Permits(Math.max((pool.options?.max ?? Infinity) - 1, 1)));
  }

  static of(pool: Pool): Permits {
    return this.#all.get(pool) ?? this.unlimited;
  }

  private constructor(total: number) {
    this.total = this.#free = total;
  }

  /** Waits for one permit. Returns false if `stop` is aborted during the wait. */
  async take(stop?: AbortSignal): Promise<boolean> {
    if (this.takeFree(1) === 1) return true;
    return new Promise((resolve) => {
      const end = (isGranted = true): void => {
        this.#waiting.delete(end);
        unlisten?.();
        resolve(isGranted);
      };
      const unlisten = stop && onAbort(stop, () => end(false));
      this.#waiting.add(end);
    });
  }

  /** Returns how many it has taken. No permit is free while somebody waits, so this overtakes nobody. */
  takeFree(max: number): number {
    const count = Math.min(max, this.#free);
    this.#free -= count;
    return count;
  }

  release(count: number): void {
    this.#free += count;
    for (const grant of this.#waiting) {
      if (this.takeFree(1) === 0) return;
      grant();
    }
  }

  /** Runs the work within a permit that the caller has taken, and then releases that permit. */
  use<T>(work: () => Promise<T>): Promise<T> {
    if (this === Permits.unlimited) return work(); // before Node 24, an AsyncLocalStorage slows every promise down
    const permit = { isHeld: true };
    return current.run(permit, work).finally(() => {
      permit.isHeld = false;
      this.release(1);
    });
  }
}
