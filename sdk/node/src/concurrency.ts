// Runs the contexts of one processBatch() call in parallel (W42).

import type { Pool } from "pg";
import { MIN_BATCH } from "./batch-size.js";
import { MIN_MESSAGES_PER_TASK } from "./bulk.js";
import type { Job } from "./message.js";
import type { Settings } from "./policy.js";
import type { Outcome, Processor } from "./processor.js";
import { Workers } from "./workers.js";

/** A job, and its place in the call. */
interface Entry {
  readonly job: Job;
  readonly index: number;
}

/** After an error, it starts no further transaction, and rejects when the running ones have ended. */
export async function processAll(jobs: Job[], processor: Processor, pool: Pool, settings: Settings): Promise<Outcome[]> {
  const { batchSize, isBulk } = settings;
  const concurrency = Math.min(settings.concurrency, isBulk ? Math.max(Math.floor(jobs.length / MIN_MESSAGES_PER_TASK), 1) : Infinity);
  const entries = jobs.map((job, index) => ({ job, index }));
  // A crash would count against each suspect that is running (W20).
  const groups = concurrency === 1 || jobs.some((it) => it.runsAlone) ? [entries] : groupsOf(entries);
  const outcomes: Outcome[] = [];
  const errors: unknown[] = [];
  const tasks = new Set<Promise<unknown>>();

  async function processInTurn(share: Entry[]): Promise<void> {
    try {
      while (share.length > 0 && errors.length === 0) {
        const next = await processor.processNext(share.slice(0, batchSize).map((it) => it.job));
        for (const outcome of next) outcomes[share.shift()!.index] = outcome;
      }
    } catch (error) {
      errors.push(error);
    }
  }

  while (groups.length > 0 && errors.length === 0) {
    if (tasks.size === 0 || (tasks.size < concurrency && hasRoom(pool))) {
      const size = Math.min(processor.size, Math.ceil(jobs.length / concurrency));
      const task: Promise<unknown> = processInTurn(takeShare(groups, size)).then(() => tasks.delete(task));
      tasks.add(task);
    } else {
      await Promise.race(tasks);
    }
  }
  await Promise.all(tasks);
  if (errors.length > 0) throw errors[0];
  return outcomes;
}

/** Returns the longest first. Contexts that share an id are one group, so that the first delivery of that id wins. */
function groupsOf(entries: Entry[]): Entry[][] {
  const byKey = new Map<string, Entry[]>();
  for (const entry of entries) {
    const found = new Set(keysOf(entry).map((key) => byKey.get(key) ?? []));
    const [group = [], other = []] = longestFirst(found);
    for (const joining of [...other, entry]) {
      group.push(joining);
      for (const key of keysOf(joining)) byKey.set(key, group);
    }
  }
  return longestFirst(new Set(byKey.values()));
}

/** A job has its id and context as they reach the database. */
function keysOf({ job }: Entry): string[] {
  const { id, context = null } = job.message;
  return context === null ? [`id ${id}`] : [`id ${id}`, `context ${context}`];
}

const longestFirst = (groups: Set<Entry[]>): Entry[][] => [...groups].sort((a, b) => b.length - a.length);

/** Takes one group, or as many as fill a batch of this size. Their messages keep the caller's order. */
function takeShare(groups: Entry[][], size: number): Entry[] {
  let share = groups.shift() ?? [];
  while (size >= MIN_BATCH && share.length < size && groups.length > 0) share = share.concat(groups.shift() ?? []);
  return share.sort((a, b) => a.index - b.index);
}

/**
 * Whether a further task gets a connection without queueing, which could end in the pool's timeout. One stays free for
 * each idle worker, and one for other callers, such as a handler that uses the pool. A task asks for its connection as it
 * starts, so the pool's counts include it.
 */
function hasRoom(pool: Pool): boolean {
  const inDemand = pool.totalCount - pool.idleCount + pool.waitingCount;
  return inDemand + Workers.idleOn(pool) + 1 < pool.options.max;
}
