// The entry point sequential-inbox/kafka. The main one must not import these files, because their library is optional.

import { Consumer, internalsOf } from "./consumer.js";
import { wrongType } from "./inbox/errors.js";
import { inform, warn } from "./inbox/log.js";
import { after, clearTimeout } from "./inbox/time.js";
import { loadLibrary } from "./kafka/library.js";
import { Notes } from "./kafka/notes.js";
import { Offsets } from "./kafka/offsets.js";
import { Polls } from "./kafka/polls.js";
import { Reader } from "./kafka/reader.js";
import type { Identify } from "./kafka/records.js";
import { checkedOptions, checkTopics, type KafkaOptions } from "./kafka/settings.js";
import { finishStored } from "./kafka/stored.js";
import { listenForSignals, onAbort } from "./processing/signals.js";

export { Ignore } from "./kafka/ignore.js";
export type { Identify, KafkaOptions };

export interface ConsumeOptions {
  /** Changes the id, context, type or position of each message, or throws Ignore. */
  identify?: Identify | undefined;
  /** Stops the call. The default is SIGTERM or Ctrl-C. */
  signal?: AbortSignal | undefined;
  /**
   * Finishes all records that the call has read before it resolves, within `shutdownTimeoutMs`, unless an error has ended
   * it. Set this in a job that stops when it sees its last record. By default, only the running handlers finish.
   */
  finishOnStop?: boolean | undefined;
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
 * Kafka, with an error of work(), if a record has a context but the consumer has no sequence, or at a record whose id the
 * inbox has forgotten. Either way, the running handlers finish first, for at most `shutdownTimeoutMs`.
 */
export async function consume(
  consumer: Consumer,
  options: KafkaOptions,
  topics: readonly string[],
  { identify, signal, finishOnStop = false }: ConsumeOptions = {},
): Promise<void> {
  if (!(consumer instanceof Consumer)) throw wrongType("the consumer", "a Consumer of sequential-inbox", consumer);
  if (identify !== undefined && typeof identify !== "function") throw wrongType("identify", "a function", identify);
  if (typeof finishOnStop !== "boolean") throw wrongType("finishOnStop", "a boolean", finishOnStop);
  checkTopics(topics);
  const checked = checkedOptions(options);
  const { settings, inbox, loops } = internalsOf(consumer);
  const library = await loadLibrary();

  // At the stop, the loop reads no more. At the halt, it also starts no further message of Kafka. After an error or the
  // shutdown timeout, which abort `end`, it starts no message at all.
  const [stop, end] = [new AbortController(), new AbortController()];
  const halt = finishOnStop ? end : stop;
  const offsets = new Offsets();
  const errors: unknown[] = [];
  const fail = (error: unknown): void => {
    errors.push(error);
    end.abort();
    stop.abort();
  };
  const polls = new Polls(consumer, identify, offsets, { group: String(checked.groupId), halt: halt.signal, fail });
  const cancel = (): void => {
    end.abort();
    polls.cancel();
  };
  const reader = new Reader(library, checked, topics, polls, settings, fail);
  let timer: NodeJS.Timeout | undefined;
  onAbort(stop.signal, () => {
    if (settings.shutdownTimeoutMs !== undefined) timer = after(settings.shutdownTimeoutMs, cancel);
  });
  const given = signal ? { stop: signal, unlisten: () => {} } : listenForSignals(settings.logger);
  const unlisten = onAbort(given.stop, () => stop.abort());
  if (given.stop.aborted) stop.abort();

  const canRead = (): boolean => reader.canRead && !stop.signal.aborted;
  loops.add(canRead);
  const notes = new Notes(inbox, settings, () => polls.reached);
  const working = consumer.work(settings.concurrency, stop.signal).catch(fail);
  await Promise.all([working, reader.run(stop.signal, halt.signal).catch(fail).then(() => notes.end())]);
  const owed = polls.owedAtStop(finishOnStop);
  if (owed > 0 && !(await finishStored(consumer, owed, end.signal).catch(fail)) && finishOnStop) {
    warn(settings, "finishOnStop could not finish the stored records, and leaves them to the next run");
  }
  end.abort(); // a task may still be waiting for a permit
  loops.delete(canRead);
  clearTimeout(timer);
  unlisten();
  given.unlisten();
  const left = offsets.unfinished;
  if (left > 0 && finishOnStop) warn(settings, `finishOnStop could not finish all records, and leaves some to Kafka: ${left}`);
  else if (left > 0) inform(settings, `records that were read but not finished are left to Kafka: ${left}`);
  if (errors.length > 0) throw errors[0];
}
