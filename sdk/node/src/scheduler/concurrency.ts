// Runs the contexts of one processBatch() call in parallel (W42).
//
// Messages with the same context or the same id form a *group*, and run one after the other. Each *task* takes a *share*
// of one or more whole groups, and runs it on a connection of its own.

import type { Pool } from "pg";
import { isRefusedConnection } from "../inbox/transaction.js";
import { MIN_BATCH } from "../processing/batch-size.js";
import { MIN_MESSAGES_PER_TASK } from "../processing/bulk.js";
import type { Job } from "../processing/job.js";
import { Caller } from "../processing/permits.js";
import type { Settings } from "../processing/policy.js";
import type { Outcome, Processor } from "../processing/processor.js";

/** A job, and its place in the call. */
interface Entry {
  readonly job: Job;
  readonly index: number;
}

/** After an error, no further transaction starts, and the call rejects when the running ones have ended. */
export async function processAll(jobs: Job[], processor: Processor, pool: Pool, settings: Settings): Promise<Outcome[]> {
  const entries = jobs.map((job, index) => ({ job, index }));
  const caller = new Caller(pool, settings, { mayGoWithout: settings.concurrency === 1 });
  const concurrency = maxTasks(caller, settings);
  // At SERIALIZABLE, even the transactions of unrelated contexts would conflict. A message with `alone` may have crashed a
  // process, and the next crash would count against each such message that is running (W20).
  const isSequential = concurrency === 1 || settings.isolation === "serializable" || jobs.some((it) => it.runsAlone);
  const groups = isSequential ? [entries] : groupsOf(entries);
  const worthwhile = settings.isBulk ? Math.max(Math.floor(jobs.length / MIN_MESSAGES_PER_TASK), 1) : Infinity;
  const tasks = Math.min(concurrency, worthwhile, groups.length);
  // What is left of each share between two of its transactions. It is never merged with other groups, because that would
  // mix up the parts of a failed list.
  const begun: Entry[][] = [];
  const outcomes: Outcome[] = [];
  const errors: unknown[] = [];
  // Without this, a finished call would wait until its idle tasks had passed the queue for permits.
  const finished = new AbortController();
  let unfinished = jobs.length;

  async function processNext(share: Entry[], isOnlyTask: boolean): Promise<Outcome[]> {
    // With several tasks, we connect here. If the processor got no connection, it would postpone the message, although
    // another task could run it.
    const connected = isOnlyTask ? undefined : await processor.inbox.connect();
    return processor.processNext(share.slice(0, settings.batchSize).map((it) => it.job), connected);
  }

  /**
   * Runs one message, batch or list, and returns whether the task can go on. The task then gives up its permit, or
   * workers and other calls would have to wait for a whole context.
   */
  async function step(isOnlyTask: boolean): Promise<boolean> {
    const share = begun.pop() ?? takeShare(groups, shareSize(processor, settings.isBulk, Math.ceil(jobs.length / tasks)));
    if (share.length === 0 || errors.length > 0) return false;
    try {
      const next = await caller.note(processNext(share, isOnlyTask));
      for (const outcome of next) outcomes[share.shift()!.index] = outcome;
      unfinished -= next.length;
      return true;
    } catch (error) {
      if (isOnlyTask || !isRefusedConnection(error)) errors.push(error);
      return false;
    } finally {
      if (share.length > 0) begun.push(share);
      if (unfinished === 0 || errors.length > 0) finished.abort(null); // the default reason costs a stack trace
    }
  }

  const hasWork = (): boolean => begun.length + groups.length > 0 && errors.length === 0;

  async function runTask(): Promise<void> {
    while (hasWork()) if (!(await caller.tryRun(() => step(false), finished.signal))) return;
  }

  if (tasks > 1) await Promise.all(Array.from({ length: tasks }, runTask));
  // The only task also gets what the others have left behind, because they got no permit or no connection.
  while (hasWork()) if (!(await caller.run(() => step(true)))) break;
  if (errors.length > 0) throw errors[0];
  return outcomes;
}

/** Returns how many transactions may run at once. With testPool, the savepoints of two would alternate on one connection. */
export function maxTasks(caller: Caller, { concurrency, testPool }: Settings): number {
  return testPool || !caller.needsPermits ? 1 : Math.min(concurrency, caller.totalPermits);
}

/** Returns how many of the wanted messages fit into one transaction. Too few for a batch go one by one. */
export function shareSize(processor: Processor, isBulk: boolean, wanted: number): number {
  const size = Math.min(processor.size, wanted);
  return isBulk || size >= MIN_BATCH ? size : 1;
}

/** Returns the longest group first. Contexts that share an id are one group, so that the first delivery of that id wins. */
function groupsOf(entries: Entry[]): Entry[][] {
  const byKey = new Map<string, Entry[]>();
  const groups = new Set<Entry[]>();
  for (const entry of entries) {
    const found = new Set(keysOf(entry.job).map((key) => byKey.get(key) ?? []));
    const [group = [], other = []] = longestFirst(found);
    groups.add(group).delete(other);
    for (const joining of [...other, entry]) {
      group.push(joining);
      for (const key of keysOf(joining.job)) byKey.set(key, group);
    }
  }
  return longestFirst(groups);
}

/** Jobs with a common key run one after the other. Their ids and contexts are compared as they reach the database. */
export function keysOf(job: Job): string[] {
  const { id, context = null } = job.message;
  const keys = id ? [`id ${id}`] : []; // messages without an id have none in common
  return context === null ? keys : [...keys, `context ${context}`];
}

const longestFirst = (groups: Set<Entry[]>): Entry[][] => [...groups].sort((a, b) => b.length - a.length);

/** Takes one group, or as many as fill a batch or a list of this size. Their messages keep the caller's order. */
function takeShare(groups: Entry[][], size: number): Entry[] {
  let share = groups.shift() ?? [];
  while (share.length < size && groups.length > 0) share = share.concat(groups.shift() ?? []);
  return share.sort((a, b) => a.index - b.index);
}
