// Keeps a message's `payload` and `payloadText` in agreement.
//
// A message with a text also has its bytes, or a handler that reads `payload` would take it for a tombstone. A handler
// may then pass on a copy in which it has replaced only one of the two. To tell which, each message that we hand out
// with both remembers them under a symbol, which a spread copies.

import { bytesOf, validText } from "./text.js";

interface Payloads {
  payload?: Buffer | null;
  payloadText?: string | null;
}

const HANDED_OUT = Symbol("handed out");

/** The value is a function, so that a log of the message does not print its payload twice. */
type Marked = Payloads & { [HANDED_OUT]?: () => Payloads };

export function handOut<Message extends Payloads>(message: Message): Message {
  const { payload, payloadText } = message;
  if (typeof payloadText === "string") (message as Marked)[HANDED_OUT] = () => ({ payload, payloadText });
  return message;
}

/** Lets the field that is new replace the other one. If both are new, the text counts. */
export function reconcile(message: Marked): void {
  const { payload, payloadText } = message;
  const old = message[HANDED_OUT]?.();
  if (old) delete message[HANDED_OUT];
  if (old && payloadText === old.payloadText && payload !== undefined) {
    if (payload !== old.payload) message.payloadText = payload && validText(payload);
  } else if (typeof payloadText === "string") {
    message.payload = bytesOf(payloadText);
  } else if (old && payloadText === null && payload === old.payload) {
    message.payload = null;
  }
}
