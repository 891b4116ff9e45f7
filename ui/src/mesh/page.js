// The service mesh: the calls of the last minute, the intentions, or the HTTP rules of one.
import { html, useEffect } from '../lib.js';
import { useLive } from '../live.js';
import { Copy, refusal } from '../parts/basics.js';
import { param, route, settings } from '../route.js';
import { t } from '../text.js';
import { Calls } from './calls.js';
import { MeshHead, hiddenRows } from './frame.js';
import { loadLibrary } from './graph.js';
import { intentionList } from './intentions.js';
import { warningOfSave } from './review.js';
import { RulesPage } from './rules.js';

/** @param {Loaded<MeshTraffic>} traffic @param {Loaded<Intention[]>} list @returns {MeshData} */
const meshOf = (traffic, list) => ({
  pairs: traffic.data?.Pairs ?? [],
  intentions: list.data ?? [],
});

/** @param {Loaded<MeshTraffic>} traffic */
const policyOf = ({ data }) =>
  data && (data.DefaultAction === 'deny' ? t('default deny') : t('default allow'));

function CallsPage() {
  useEffect(() => void loadLibrary(), []);
  const [traffic, list] = useLive(['connect/traffic', 'connect/intentions']);
  return html`
    <${MeshHead} title=${t('Mesh')} note=${policyOf(traffic)} />
    ${refusal(traffic.error ? traffic : list)} ${hiddenRows(traffic)}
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
    <${MeshHead} title=${t('Intentions')} note=${policyOf(traffic)} />
    ${refusal(list.error ? list : traffic)} ${hiddenRows(list)} ${warningOfSave()}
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
  const intentions = source && destination && !settings.isReadOnly ? RulesPage : IntentionsPage;
  return html`
    <${route.value.section === 'mesh' ? CallsPage : intentions}
      key=${JSON.stringify([source, destination])}
      source=${source}
      destination=${destination}
    />
  `;
}
