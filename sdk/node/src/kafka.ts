// The entry point sequential-inbox/kafka. The main one must not import these files, because their library is optional.

import { Consumer, internalsOf } from "./consumer.js";
import { wrongType } from "./errors.js";
import { loadLibrary } from "./kafka-library.js";
import type { Identify } from "./kafka-messages.js";
import { checkedOptions, checkTopics, type KafkaOptions } from "./kafka-options.js";
import { Polls } from "./kafka-polls.js";
import { Reader } from "./kafka-reader.js";
import { listenForSignals, onAbort } from "./signals.js";
import { after, clearTimeout } from "./time.js";

export type { Identify, KafkaOptions };

export interface ConsumeOptions {
  /** Changes the id, context, type or position of each message. */
  identify?: Identify | undefined;
  /** Stops the call. The default is SIGTERM or Ctrl-C. */
  signal?: AbortSignal | undefined;
}

/**
 * Passes the topics' records to the consumer, commits their offsets, and runs the consumer's workers. A message's id
 * is the header `id`, its context the Kafka key, and its type the topic's name.
 *
 * With a `concurrency` above 1, it reads on while earlier messages run, so a slow message holds back only those with its
 * context or its id. Otherwise it passes each poll to processBatch(), and finishes it before the next. It does that also
 * with the `isolation` "serializable", and if a subclass overrides processBatch().
 *
 * The call survives outages of the database and of Kafka. It resolves after the stop, and rejects with a fatal error of
 * Kafka or an error of work(). Either way, the running handlers finish first, for at most `shutdownTimeoutMs`.
 */
export async function consume(
  consumer: Consumer,
  options: KafkaOptions,
  topics: readonly string[],
  { identify, signal }: ConsumeOptions = {},
): Promise<void> {
  if (!(consumer instanceof Consumer)) throw wrongType("the consumer", "a Consumer of sequential-inbox", consumer);
  if (identify !== undefined && typeof identify !== "function") throw wrongType("identify", "a function", identify);
  checkTopics(topics);
  const checked = checkedOptions(options);
  const { settings } = internalsOf(consumer);
  const library = await loadLibrary();

  const stop = new AbortController();
  const polls = new Polls(consumer, identify, stop.signal);
  const errors: unknown[] = [];
  const fail = (error: unknown): void => {
    errors.push(error);
    stop.abort();
  };
  const reader = new Reader(library, checked, topics, polls, settings, fail);
  let timer: NodeJS.Timeout | undefined;
  onAbort(stop.signal, () => {
    if (settings.shutdownTimeoutMs !== undefined) timer = after(settings.shutdownTimeoutMs, () => polls.cancel());
  });
  const given = signal ? { stop: signal, unlisten: () => {} } : listenForSignals(settings.logger);
  const unlisten = onAbort(given.stop, () => stop.abort());
  if (given.stop.aborted) stop.abort();

  await Promise.all([consumer.work(settings.concurrency, stop.signal).catch(fail), reader.run(stop.signal).catch(fail)]);
  clearTimeout(timer);
  unlisten();
  given.unlisten();
  if (errors.length > 0) throw errors[0];
}
