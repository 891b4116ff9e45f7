// Maintenance, drain and deregistration. Each says first what it will change.
import { get, send } from '../api.js';
import { html, useEffect, useState } from '../lib.js';
import { failure } from '../parts/basics.js';
import { ask } from '../parts/dialog.js';
import { named, query } from '../route.js';
import { t, visible } from '../text.js';

/** The services of a node that are checked for their last instance. */
const CHECKED_MAX = 30;

/** @typedef {{node: string, service?: string, id?: string}} Target A node, or an instance on it. */

/** The number of instances that are in DNS now, and the services without another that passes.
 * @param {Target} target */
async function impactOf({ node, service, id }) {
  /** @type {Page<Instance>} */
  const page = await get(`list/instances${query({ node, service, limit: 1000, stale: 1 })}`);
  const used = page.Rows.filter((row) => row.Status !== 'critical' && (!id || row.ID === id));
  const names = [...new Set(used.map((row) => row.Service))];
  const last = await Promise.all(
    names.slice(0, CHECKED_MAX).map(async (name) => {
      /** @type {Page<Instance>} */
      const { Counts } = await get(`list/instances${query({ service: name, limit: 0, stale: 1 })}`);
      const passing = used.filter((row) => row.Service === name && row.Status === 'passing');
      return Counts.Passing <= passing.length ? [name] : [];
    }),
  );
  const count = id ? used.length : page.Counts.Passing + page.Counts.Warning;
  return { count, last: last.flat(), isPartial: names.length > CHECKED_MAX };
}

/** @param {{target: Target, isDrain?: boolean}} props */
function Impact({ target, isDrain }) {
  const [impact, setImpact] = useState(
    /** @type {Awaited<ReturnType<typeof impactOf>> | Error | null} */ (null),
  );
  useEffect(() => {
    impactOf(target).then(setImpact, setImpact);
  }, []);
  if (!impact || impact instanceof Error) return failure(impact);
  return html`
    <p hidden=${isDrain}>
      ${t('{n} instance leaves DNS, health reads and load balancers.|{n} instances leave DNS, health reads and load balancers.', { n: impact.count })}
    </p>
    ${
      impact.last.length > 0 &&
      html`
        <p class="notice warning">
          ${t('These services will have no passing instance: {names}', { names: visible(impact.last.join(', '), 600) })}
        </p>
      `
    }
    ${
      impact.isPartial &&
      html`
        <p>${t('Only the first {n} services were checked.', { n: CHECKED_MAX })}</p>
      `
    }
  `;
}

/** @param {string} what @param {Target} target @param {Params} params */
async function change(what, { node, id }, params) {
  await send('PUT', named(`node/${what}`, node, { 'service-id': id, ...params }));
  return t('Done.');
}

/** @param {Target} target */
const nameOf = (target) => ({ name: visible(target.id ?? target.node, 80) });

/** @param {Target} target @param {boolean} enable */
export const maintain = (target, enable) =>
  ask(
    enable
      ? {
          title: t('Take {name} out for maintenance?', nameOf(target)),
          body: html`
            <${Impact} target=${target} />
            <p>${t('Nothing is stopped or removed. You can end the maintenance here.')}</p>
          `,
          field: { label: t('Reason (optional)') },
          button: t('Start maintenance'),
          run: (reason) => change('maintenance', target, { enable: 'true', reason }),
        }
      : {
          title: t('End the maintenance of {name}?', nameOf(target)),
          body: html`
            <p>${t('It gets requests again if its checks pass.')}</p>
          `,
          button: t('End maintenance'),
          run: () => change('maintenance', target, { enable: 'false' }),
        },
  );

/** @param {Target} target @param {boolean} enable */
export const drain = (target, enable) =>
  ask({
    title: enable
      ? t('Drain {name}?', nameOf(target))
      : t('End the drain of {name}?', nameOf(target)),
    body: html`
      ${
        enable &&
        html`
          <${Impact} target=${target} isDrain />
        `
      }
      <p>
        ${
          enable
            ? t(
                'It gets a warning. Tribune’s load balancers send it no new requests while another instance works, and health reads with “passing” leave it out. It stays in DNS, unless only_passing is set.',
              )
            : t('It gets requests again if its checks pass.')
        }
      </p>
    `,
    button: enable ? t('Drain') : t('End drain'),
    run: () => change('drain', target, { enable: String(enable) }),
  });

/** @param {Target} target */
export const deregister = (target) =>
  ask({
    title: t('Deregister {name}?', nameOf(target)),
    body: html`
      <${Impact} target=${target} />
      <p>
        ${t('The instance and its checks are removed, and sessions that depend on them end. It comes back if its program or a config file registers it again.')}
      </p>
    `,
    button: t('Deregister'),
    isDangerous: true,
    run: () => change('deregister', target, {}),
  });
