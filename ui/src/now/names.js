// A list of names of which the server has sent only the first few.
import { rich } from '../text.js';

/** @param {SomeNames} some @param {(name: string) => View} show */
export function nameList({ Names = [], Count }, show) {
  const names = Names.map((name, at) => [at > 0 && ', ', show(name)]);
  const n = Count - Names.length;
  return n > 0 ? rich('{names} and {n} more', { names, n }) : names;
}
