// The service mesh: the calls of the last minute, the intentions, or the HTTP rules of one.
import { html, useEffect } from '../lib.js';
import { hasLeader, useLive } from '../live.js';
import { Copy, refusal } from '../parts/basics.js';
import { opensEditor } from '../permissions.js';
import { param, route, settings } from '../route.js';
import { t } from '../text.js';
import { Calls } from './calls.js';
import { toWriteIntentions } from './entries.js';
import { MeshHead, hiddenRows, waiting } from './frame.js';
import { loadLibrary } from './graph.js';
import { findIntention, intentionList } from './intentions.js';
import { warningOfSave } from './review.js';
import { RulesPage } from './rules.js';

/** @param {Loaded<MeshTraffic>} traffic @param {Loaded<Intention[]>} list @returns {MeshData} */
const meshOf = (traffic, list) => ({
  pairs: traffic.data?.Pairs ?? [],
  intentions: list.data ?? [],
});

/** What decides on calls that have no intention of their own. `* → *` overrides the default policy.
 * @param {Loaded<MeshTraffic>} traffic @param {Loaded<Intention[]>} list */
function policyOf({ data }, list) {
  if (!data || !list.data) return '';
  const catchAll = findIntention(list.data, { source: '*', destination: '*' });
  const action = catchAll?.Action ?? data.DefaultAction;
  const policy = action === 'deny' ? t('default deny') : t('default allow');
  if (catchAll) return t('{policy}, by the intention * → *', { policy });
  return list.isPartial
    ? t('{policy}, unless a hidden intention overrides it', { policy })
    : policy;
}

const leaderless = () => html`
  <p>
    ${t('The leader counts the calls, so this page has no current ones until there is a leader again.')}
  </p>
`;

function CallsPage() {
  useEffect(() => void loadLibrary(), []);
  const [traffic, list] = useLive(['connect/traffic', 'connect/intentions']);
  return html`
    <${MeshHead} title=${t('Mesh')} note=${policyOf(traffic, list)} />
    ${refusal(traffic.error ? traffic : list)} ${hiddenRows(traffic, 'calls')}
    ${hasLeader.value ? waiting(traffic) : leaderless()}
    ${
      traffic.data &&
      html`
        <${Calls}
          traffic=${traffic.data}
          mesh=${meshOf(traffic, list)}
          isPartial=${traffic.isPartial}
        />
      `
    }
  `;
}

function IntentionsPage() {
  const [list, traffic] = useLive(['connect/intentions', 'connect/traffic']);
  return html`
    <${MeshHead} title=${t('Intentions')} note=${policyOf(traffic, list)} />
    ${refusal(list.error ? list : traffic)} ${waiting(list)}
    ${!!list.data?.length && hiddenRows(list, 'intentions')} ${warningOfSave()}
    ${list.data && intentionList(meshOf(traffic, list), list)}
  `;
}

const meshIsOff = () => html`
  <${MeshHead} title=${t('Mesh')} />
  <p>
    ${t('The mesh is off on this agent. To turn it on, add this to the configuration of the servers and of this agent:')}
  </p>
  <${Copy} text="connect { enabled = true }" />
`;

export function MeshPage() {
  if (settings.hasMesh === false) return meshIsOff();
  const [source, destination] = [param('source'), param('destination')];
  const isEditing = source && destination && opensEditor(toWriteIntentions(destination));
  const intentions = isEditing ? RulesPage : IntentionsPage;
  return html`
    <${route.value.section === 'mesh' ? CallsPage : intentions}
      key=${JSON.stringify([source, destination])}
      source=${source}
      destination=${destination}
    />
  `;
}
