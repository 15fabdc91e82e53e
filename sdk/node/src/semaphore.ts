import { onAbort } from "./signals.js";

/** Grants its permits in the order of the requests. */
export class Semaphore {
  readonly total: number;
  readonly #waiting = new Set<() => void>();
  #free: number;

  constructor(total: number) {
    this.total = this.#free = total;
  }

  /** Waits for one permit. Returns false if `stop` is aborted during the wait. */
  async take(stop: AbortSignal): Promise<boolean> {
    if (this.takeFree(1) === 1) return true;
    return new Promise((resolve) => {
      const end = (isGranted = true): void => {
        this.#waiting.delete(end);
        unlisten();
        resolve(isGranted);
      };
      const unlisten = onAbort(stop, () => end(false));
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
}
