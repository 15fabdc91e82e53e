// When a bulk consumer's workers pause (W44). The conformance suite counts their transactions.

import assert from "node:assert/strict";
import { test } from "node:test";
import { internal } from "./internals.js";
import type * as Module from "./node_modules/sequential-inbox/dist/workers/trickle.js";

const { Trickle }: typeof Module = internal("workers/trickle");

const HOUR_MS = 3_600_000;

/** Polls one message of each context, and finishes the list. */
function run(trickle: Module.Trickle, numbers: number[]): Module.Flow {
  assert.equal(trickle.msLeft, 0);
  const contexts = numbers.map(String);
  trickle.beginPoll();
  const flow = trickle.endPoll(contexts);
  if (contexts.length > 0) trickle.endList(flow, contexts);
  return flow;
}

test("a trickle pauses after its follow-up, until a put", () => {
  for (const followUp of [[], [3, 4]]) {
    const trickle = new Trickle(100, HOUR_MS);
    assert.equal(run(trickle, [0, 1, 2]), "trickle");
    run(trickle, followUp);
    assert.ok(trickle.msLeft > 0);
    trickle.interrupt();
    assert.equal(run(trickle, [9]), "trickle");
  }
});

test("a chain in a trickle needs no pause", () => {
  const trickle = new Trickle(100, HOUR_MS);
  run(trickle, [0, 1]);
  for (let other = 2; other <= 10; other++) assert.equal(run(trickle, [0, other]), "backlog");
});

test("a busy context that the follow-up has missed ends the pause", () => {
  for (const followUp of [[], [1, 2]]) {
    const trickle = new Trickle(100, HOUR_MS);
    run(trickle, [0]);
    run(trickle, followUp);
    trickle.interrupt();
    assert.equal(run(trickle, [0]), "backlog");
  }
});

test("polls after a suspect never pause", () => {
  const trickle = new Trickle(100, HOUR_MS);
  for (const context of [0, 1, 2]) {
    trickle.noteSuspect();
    assert.equal(run(trickle, [context]), "backlog");
  }
});

test("long polls and single-message handlers never pause", () => {
  for (const [enough, length] of [[100, 100], [0, 1]] as const) {
    const trickle = new Trickle(enough, HOUR_MS);
    for (const start of [0, 100, 200]) assert.equal(run(trickle, Array.from({ length }, (_, index) => start + index)), "backlog");
  }
});
