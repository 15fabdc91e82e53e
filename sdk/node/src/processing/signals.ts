// SIGTERM and Ctrl-C, and waits that an AbortSignal ends. Node warns about an eleventh listener, so all consumers share
// one listener for each signal.

import { log, type Logger } from "../inbox/log.js";
import { Bell } from "../inbox/time.js";

const controllers = new Map<AbortController, Logger>();
const actions = new WeakMap<AbortSignal, Set<() => void>>();

/**
 * Returns a signal that SIGTERM and Ctrl-C abort. A second one ends the process.
 * Several consumers, and your broker's loop, can share it.
 */
export function stopOnSignal({ logger = console }: { logger?: Logger | undefined } = {}): AbortSignal {
  return listenForSignals(logger).stop;
}

export function listenForSignals(logger: Logger): { stop: AbortSignal; unlisten: () => void } {
  const controller = new AbortController();
  if (controllers.size === 0) process.on("SIGTERM", onSignal).on("SIGINT", onSignal);
  controllers.set(controller, logger);
  return { stop: controller.signal, unlisten: () => unlisten(controller) };
}

/**
 * After the last controller, this removes our listeners. The next signal then ends the process, even if a handler
 * blocks the event loop.
 */
function unlisten(controller: AbortController): void {
  controllers.delete(controller);
  if (controllers.size === 0) process.off("SIGTERM", onSignal).off("SIGINT", onSignal);
}

function onSignal(): void {
  const [listening, loggers] = [[...controllers.keys()], new Set(controllers.values())];
  listening.forEach(unlisten);
  for (const controller of listening) controller.abort();
  for (const logger of loggers) log(logger, "stopping");
}

/** Returns a function that withdraws the action. */
export function onAbort(signal: AbortSignal, action: () => void): () => void {
  const all = actions.get(signal) ?? new Set();
  if (!actions.has(signal)) signal.addEventListener("abort", () => all.forEach((it) => it()));
  actions.set(signal, all.add(action));
  return () => all.delete(action);
}

/** Ends early if the signal is aborted. */
export async function pause(ms: number, signal: AbortSignal): Promise<void> {
  const aborted = new Bell();
  if (!signal.aborted) await aborted.wait(ms).finally(onAbort(signal, () => aborted.ring()));
}

/** Returns nothing as soon as the signal is aborted. The work goes on, and its result is dropped. */
export function unlessAborted<T>(signal: AbortSignal, work: Promise<T>): Promise<T | undefined> {
  return new Promise((resolve, reject) => {
    if (signal.aborted) resolve(undefined);
    void work.then(resolve, reject).finally(onAbort(signal, () => resolve(undefined)));
  });
}
