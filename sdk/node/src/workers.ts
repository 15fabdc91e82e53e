// The loop of Consumer.work().

import type { Message } from "./message.js";
import { waitAtMost } from "./time.js";

const POLL_MS = 1000;

export interface Source {
  leaseMs: number;
  /** Rejects only if the workers must stop. */
  poll(maxMessages: number): Promise<Message[]>;
  /** Never rejects. */
  handle(message: Message): Promise<void>;
}

export class Workers {
  #wake = (): void => {};

  /** Ends the wait for the next poll. */
  wake(): void {
    this.#wake();
  }

  async run(source: Source, concurrency: number, stop: AbortSignal): Promise<void> {
    const running = new Set<Promise<void>>();
    try {
      while (!stop.aborted) {
        // Before the poll, which can miss a message that is put or released while it runs.
        const woken = new Promise<void>((resolve) => (this.#wake = resolve));
        const due = running.size < concurrency ? await source.poll(concurrency - running.size) : [];
        for (const message of due) {
          const job: Promise<void> = source.handle(message).then(() => {
            running.delete(job);
            this.wake();
          });
          running.add(job);
          // A crash now counts against this message, so start no other handler, unless it hangs.
          if (message.alone) await waitAtMost(source.leaseMs, job);
        }
        if (due.length === 0) await waitAtMost(POLL_MS, woken);
      }
    } finally {
      await Promise.all(running);
    }
  }
}
