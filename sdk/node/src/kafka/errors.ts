// Reads the errors of @platformatic/kafka: which of them end the call, and what the log says about the others.

import { chainOf } from "../inbox/errors.js";

const FATAL_ANSWERS =
  /^(UNSUPPORTED_|INCONSISTENT_GROUP_PROTOCOL|INVALID_(GROUP_ID|SESSION_TIMEOUT|TOPIC)|(FENCED|UNRELEASED)_INSTANCE_ID|OFFSET_OUT_OF_RANGE)/;

/** The client blames the user for these too. But while a broker restarts, a load balancer closes connections during TLS's handshake. */
const PASSING_USER_ERRORS = /^(Unknown topic|Cannot find broker|TLS handshake failed)/;

/** Whether only other settings can help. A broker, a topic, a login or an ACL may be back soon. */
export function isFatal(error: unknown): boolean {
  return chainOf(error).some((link) => {
    const { code, apiId, message } = Object(link);
    if (code === "PLT_KFK_USER") return !PASSING_USER_ERRORS.test(message);
    return String(code).startsWith("PLT_KFK_UNSUPPORTED") || FATAL_ANSWERS.test(apiId);
  });
}

const answers = (error: unknown, pattern: RegExp): boolean => chainOf(error).some((it) => pattern.test(Object(it).apiId));

/** Whether Kafka has removed this member from its group. */
export const isExpulsion = (error: unknown): boolean => answers(error, /^(UNKNOWN_MEMBER_ID|FENCED_MEMBER_EPOCH)$/);

/** Whether another member has joined with the same groupInstanceId. */
export const isFenced = (error: unknown): boolean => answers(error, /^FENCED_INSTANCE_ID$/);

/** Joins the texts of the error and its causes, because the client's outer errors say only that something has failed. */
export function textOf(error: unknown): string {
  return [...new Set(chainOf(error).map((it) => withoutSecrets(String(Object(it).message))))].join(" ");
}

/**
 * Node quotes an argument of the wrong type, such as a password that YAML has read as a number. The client quotes a
 * broker's address, which may be a URL with a login.
 */
const withoutSecrets = (text: string): string => text.replace(/ Received (type )?[^]*/, "").replace(/\S+@/g, "***@");

/**
 * Returns the end of a line for the log, which can be empty. A broker closes the connection without a word if a login or
 * a certificate is missing, and the client's error then names no address.
 */
export function connectionAdviceFor(error: unknown, address: string): string {
  const says = (text: string): boolean => chainOf(error).some((it) => String(Object(it).message).startsWith(text));
  if (says("Broker requires TLS")) return ` (${address}): set the option tls`;
  if (!says("Connection closed")) return "";
  return ` (${address}): if that broker is running, check the options tls and sasl, and the client's certificate`;
}
