// For tests that compare a module which the package does not export with a model.

import { createRequire } from "node:module";

const requireInPackage = createRequire(createRequire(import.meta.url).resolve("sequential-inbox"));

export const pathOf = (name: string): string => requireInPackage.resolve(`./${name}.js`);

export const internal = (name: string): ReturnType<typeof requireInPackage> => requireInPackage(pathOf(name));

/** Returns a linear congruential generator of integers from 0 to `end - 1`. */
export function seeded(seed: number): (end: number) => number {
  let state = seed;
  return (end) => {
    state = (Math.imul(state, 1_664_525) + 1_013_904_223) >>> 0;
    return Math.floor((state / 2 ** 32) * end);
  };
}
