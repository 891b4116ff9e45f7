// Which services fail their real requests, whatever their checks say. The diagnosis decides that.

/** The kinds of problems that begin with failing requests, and not with a check. */
const KINDS = ['requests-failing', 'calls-failing'];

/** Maps the lower-case name of each such service of this datacenter to its worst problem.
 * @param {Diagnosis | undefined} diagnosis @returns {Map<string, Problem>} */
export function failingServices(diagnosis) {
  const failing = new Map();
  for (const problem of diagnosis?.Problems ?? []) {
    const isLocal = !problem.Datacenter || problem.Datacenter === diagnosis?.Datacenter;
    const name = problem.Service?.toLowerCase();
    if (name && isLocal && KINDS.includes(problem.Kind) && !failing.has(name))
      failing.set(name, problem);
  }
  return failing;
}
