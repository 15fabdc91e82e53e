// A fair semaphore for each pool, which the calls, the tasks and the workers of all its consumers share (W42). They wait
// here, and not in the pool, which has a timeout. One connection stays free, or handlers that use the pool would deadlock.

import { AsyncLocalStorage } from "node:async_hooks";
import type { Pool } from "pg";
import { Semaphore } from "./semaphore.js";

/** The permits of the handlers that have led to this call. A timer or a branch can inherit them, and outlive them. */
const callers = new AsyncLocalStorage<{ semaphore: Semaphore; isHeld: boolean }[]>();
/** The semaphores whose holders have ever asked for a permit of another pool. */
const callOtherPools = new WeakSet<Semaphore>();

/** The permits of one pool, as its tasks or its workers get them. */
export class Permits {
  static readonly unlimited = new Permits(new Semaphore(Infinity), Infinity);
  static readonly #all = new WeakMap<Pool, { tasks: Permits; workers: Permits }>();
  readonly #shared: Semaphore;
  /** It is taken first, so that a worker that waits for it holds no task up. */
  readonly #quota: Semaphore;

  /** Only a consumer with `concurrency` calls this, so that a program without that option keeps all its workers. */
  static limit(pool: Pool): void {
    if (this.#all.has(pool)) return;
    const shared = new Semaphore(Math.max((pool.options?.max ?? Infinity) - 1, 1));
    // With the last permit too, workers with long jobs would stop the broker's loop.
    this.#all.set(pool, { tasks: new Permits(shared, Infinity), workers: new Permits(shared, Math.max(shared.total - 1, 1)) });
  }

  /**
   * For process() and processBatch(), also if its consumer has no `concurrency`: its handler must not hold the free connection.
   * A handler's call gets no limit if it could deadlock by waiting: for its own pool, or for one whose handlers call
   * other pools too.
   */
  static ofCaller(pool: Pool): Permits {
    const tasks = this.#all.get(pool)?.tasks;
    const own = callers.getStore()?.filter((it) => it.isHeld).map((it) => it.semaphore) ?? [];
    if (tasks === undefined || own.includes(tasks.#shared)) return this.unlimited;
    for (const semaphore of own) callOtherPools.add(semaphore);
    return own.length > 0 && callOtherPools.has(tasks.#shared) ? this.unlimited : tasks;
  }

  static ofWorkers(pool: Pool): Permits {
    return this.#all.get(pool)?.workers ?? this.unlimited;
  }

  private constructor(shared: Semaphore, quota: number) {
    this.#shared = shared;
    this.#quota = new Semaphore(quota);
  }

  get total(): number {
    return this.#shared.total;
  }

  /** Waits for one permit. Returns false if the wait ends without one: see Semaphore.take(). */
  async take(stop: AbortSignal, msLeft?: () => number): Promise<boolean> {
    if (!(await this.#quota.take(stop))) return false;
    if (!stop.aborted && (await this.#shared.take(stop, msLeft))) return true;
    this.#quota.release(1);
    return false;
  }

  /** Returns how many it has taken. */
  takeFree(max: number): number {
    const allowed = this.#quota.takeFree(max);
    const count = this.#shared.takeFree(allowed);
    this.#quota.release(allowed - count);
    return count;
  }

  release(count: number): void {
    this.#shared.release(count);
    this.#quota.release(count);
  }

  /** Takes one although none is free. */
  overdraw(): void {
    this.release(-1);
  }

  /** Runs the work within a permit that the caller has taken, and then releases that permit. */
  use<T>(work: () => Promise<T>): Promise<T> {
    if (this === Permits.unlimited) return work(); // before Node 24, an AsyncLocalStorage slows every promise down
    const permit = { semaphore: this.#shared, isHeld: true };
    const outer = callers.getStore()?.filter((it) => it.isHeld) ?? [];
    return callers.run([...outer, permit], work).finally(() => {
      permit.isHeld = false;
      this.release(1);
    });
  }
}
