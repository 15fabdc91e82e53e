// The workers end at the stop. A job would then return without having run the records that it has stored at a third
// start, so it runs the messages that are due itself (K3).

import { internalsOf, type Consumer } from "../consumer.js";
import { DEADLINE_MS } from "../inbox/deadlines.js";
import { waitAtMost } from "../inbox/time.js";
import { onAbort, unlessAborted } from "../processing/signals.js";

/** Processes at most `max` messages. Returns false if the halt has come first. */
export async function finishStored(consumer: Consumer, max: number, halt: AbortSignal): Promise<boolean> {
  const running = runDue(consumer, max, halt);
  const isFinished = await unlessAborted(halt, running);
  if (isFinished === undefined) await waitAtMost(DEADLINE_MS, running); // it gives its message back
  return isFinished ?? false;
}

/**
 * Runs one message at a time, because any of them may crash the process (W20). Messages that keep postponing themselves
 * would always be due, so it also ends when one comes again, and none has been processed in between.
 */
async function runDue(consumer: Consumer, max: number, halt: AbortSignal): Promise<boolean> {
  const { cancelCalls, giveBack } = internalsOf(consumer);
  const tried = new Set<string | undefined>();
  for (let left = max; !halt.aborted; ) {
    const [message] = await consumer.poll(1);
    if (message === undefined) return true;
    try {
      halt.throwIfAborted();
      const outcome = await consumer.process(message).finally(onAbort(halt, cancelCalls));
      if (outcome === "processed" && --left === 0) return true;
      if (outcome === "processed") tried.clear();
      else if (tried.has(message.messageId)) return true;
      else tried.add(message.messageId);
    } catch (error) {
      if (!halt.aborted) throw error;
      await giveBack(message);
    }
  }
  return false;
}
