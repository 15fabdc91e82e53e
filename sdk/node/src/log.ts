import { kindOf } from "./errors.js";
import type { Message } from "./message.js";
import type { Settings } from "./policy.js";

export function warn({ name }: Settings, text: string): void {
  console.warn(`${name}: ${text}`);
}

/** Leaves out the error's text, which can quote the payload. inbox_messages.last_error has it. */
export function logFailure(settings: Settings, { id }: Message, error: unknown, result: string): void {
  warn(settings, `message ${JSON.stringify(id)} failed with ${kindOf(error)}: ${result}`);
}
