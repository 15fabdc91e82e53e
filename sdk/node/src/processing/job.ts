import { checkedMessage, encodeHeaders, type Arguments, type Delivery, type Message } from "../inbox/message.js";
import type { Isolation } from "../inbox/transaction.js";
import { traceHeaders } from "./telemetry.js";

/**
 * The trace context is added only to headers of at most this length. They then stay below the inbox's limit of 1 MiB,
 * however jsonb prints them.
 */
const MAX_TRACED_HEADERS = 16_384;

/** A checked message on its way through the inbox. */
export interface Job {
  readonly delivery: Delivery;
  readonly message: Message;
  /** Identifies the message among those of its consumer (W21). */
  readonly key: string;
  readonly args: Arguments;
  /** Whether this consumer has polled the message. The inbox then has its content, and `args` leaves that out (W17). */
  readonly isPolled: boolean;
  /**
   * Why the message needs a transaction of its own: it may have crashed a process (W20), or has failed in a batch
   * (W35).
   */
  runsAlone: "suspect" | "failed" | undefined;
  /** A bulk handler's list ends after this job. That is how a failed list is split into parts. */
  endsPart?: boolean;
  /** How often a failed list with this job was split only at the message that the handler's error has named. */
  hints?: number;
  /** The last list that has failed with this job, while its parts run again. */
  search?: Search;
  /** An outage has failed a list with this job. */
  hasMetOutage?: boolean;
  /** Its last transaction has met a deadlock or a serialization failure. */
  hasConflicted?: boolean;
  /** Its handler has asked for this level in vain, so it is repeated at that level. */
  isolation?: Isolation;
  /** The Kafka loop suspects it of crashing the process: see suspects.ts. */
  mark?: Mark | undefined;
}

export interface Mark {
  /** The job was new, and is now stored. */
  noteStored(): void;
}

/** The search for the bad message of a failed list. All jobs of that list share it. */
interface Search {
  /** The SQLSTATE or the error's name. */
  readonly reason: string;
  /** How many jobs of the list have not succeeded yet. At 0, the list had no bad message. */
  left: number;
}

export function jobOf(delivery: Delivery, isPolled: boolean): Job {
  const message = checkedMessage(delivery, isPolled);
  const { id, context, type, position, alone } = message;
  const args = Object.assign({ id, context, type, position }, isPolled ? undefined : contentOf(message));
  return { delivery, message, key: JSON.stringify([type ?? null, id]), args, isPolled, runsAlone: alone ? "suspect" : undefined };
}

/**
 * `payloadText` is sent as bytes. The inbox stores the same either way, but the database's encoding cannot refuse bytes
 * (W14).
 */
function contentOf(message: Message): Arguments {
  return { payload: message.payload, message_key: message.messageKey, headers: storedHeaders(message) };
}

/** Adds the trace context, but not to a message without an id: the inbox recognizes that by its content and headers. */
function storedHeaders({ id, headers }: Message): string | null | undefined {
  const given = headers && encodeHeaders(headers);
  const added = id && (given?.length ?? 0) <= MAX_TRACED_HEADERS ? traceHeaders(headers ?? {}) : {};
  return Object.keys(added).length > 0 ? encodeHeaders({ ...headers, ...added }) : given;
}
