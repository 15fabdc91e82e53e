/** The inbox's limit of 1,000 years. PostgreSQL compares intervals as if a year had 360 days. */
export const MAX_INTERVAL_MS = 1000 * 360 * 86_400_000;

/** A longer timer would fire at once. */
export const MAX_TIMER_MS = 2 ** 31 - 1;

/** Returns the nearest interval that the inbox accepts, without an exponent, which PostgreSQL cannot read. */
export function interval(ms: number): string {
  return `${Math.min(Math.max(ms, 0), MAX_INTERVAL_MS).toFixed(3)} ms`;
}

export function after(ms: number, action: () => void): NodeJS.Timeout {
  return setTimeout(action, Math.min(ms, MAX_TIMER_MS));
}

export async function waitAtMost(ms: number, event: Promise<unknown>): Promise<void> {
  let timer: NodeJS.Timeout | undefined;
  await Promise.race([event, new Promise<void>((resolve) => (timer = after(ms, resolve)))]);
  clearTimeout(timer);
}
