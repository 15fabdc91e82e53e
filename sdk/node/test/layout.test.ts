// Each part of the package imports only from itself and from the parts before it.

import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { test } from "node:test";

const SOURCES = "../../src";
const PARTS = ["libraries", "inbox", "processing", "workers", "scheduler", "consumer", "index", "kafka"];

const rankOf = (file: string): number => PARTS.indexOf(file.split(/[/.]/)[0]);

const filesIn = (folder: string): string[] => readdirSync(join(SOURCES, folder), { withFileTypes: true })
  .flatMap((it) => (it.isDirectory() ? filesIn(join(folder, it.name)) : [join(folder, it.name)]));

function importsOf(file: string): string[] {
  const matches = readFileSync(join(SOURCES, file), "utf8").matchAll(/"(\.\.?\/[^"]+\.js)"/g);
  return Array.from(matches, ([, path]) => join(dirname(file), path));
}

test("no import runs against the layout", () => {
  const files = filesIn("");
  assert.deepEqual(files.filter((it) => rankOf(it) < 0), []);
  assert(importsOf("consumer.ts").includes("inbox/inbox.js"));
  const wrong = files.flatMap((file) => importsOf(file).filter((it) => rankOf(it) > rankOf(file)).map((it) => `${file} imports ${it}`));
  assert.deepEqual(wrong, []);
});
