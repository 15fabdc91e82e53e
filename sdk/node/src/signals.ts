// Node warns about an eleventh listener, so all consumers share one for each signal.

const controllers = new Set<AbortController>();
const actions = new WeakMap<AbortSignal, Set<() => void>>();

/**
 * Returns a signal that SIGTERM and Ctrl-C abort. A second one ends the process.
 * Several consumers, and your broker's loop, can share it.
 */
export function stopOnSignal(): AbortSignal {
  return listenForSignals().stop;
}

export function listenForSignals(): { stop: AbortSignal; unlisten: () => void } {
  const controller = new AbortController();
  if (controllers.size === 0) process.on("SIGTERM", onSignal).on("SIGINT", onSignal);
  controllers.add(controller);
  return { stop: controller.signal, unlisten: () => unlisten(controller) };
}

/** Restores the default action after the last one, which works even if a handler blocks the event loop. */
function unlisten(controller: AbortController): void {
  controllers.delete(controller);
  if (controllers.size === 0) process.off("SIGTERM", onSignal).off("SIGINT", onSignal);
}

function onSignal(): void {
  const listening = [...controllers];
  listening.forEach(unlisten);
  for (const controller of listening) controller.abort();
  console.warn("stopping");
}

/** Returns a function that withdraws the action. */
export function onAbort(signal: AbortSignal, action: () => void): () => void {
  const all = actions.get(signal) ?? new Set();
  if (!actions.has(signal)) signal.addEventListener("abort", () => all.forEach((it) => it()));
  actions.set(signal, all.add(action));
  return () => all.delete(action);
}
