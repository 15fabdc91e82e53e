/**
 * Returns a signal that SIGTERM and Ctrl-C abort. A second one ends the process.
 * Several consumers, and your broker's loop, can share it.
 */
export function stopOnSignal(): AbortSignal {
  return listenForSignals().stop;
}

export function listenForSignals(): { stop: AbortSignal; unlisten: () => void } {
  const controller = new AbortController();
  const unlisten = (): void => void process.off("SIGTERM", onSignal).off("SIGINT", onSignal);
  const onSignal = (): void => {
    unlisten(); // restores the default action, which works even if a handler blocks the event loop
    controller.abort();
    console.warn("stopping");
  };
  process.on("SIGTERM", onSignal).on("SIGINT", onSignal);
  return { stop: controller.signal, unlisten };
}
