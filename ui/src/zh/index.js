// The Chinese texts, by their English ones. A language model wrote them.
import common from './common.js';
import keys from './keys.js';
import mesh from './mesh.js';
import now from './now.js';
import outcomes from './outcomes.js';
import reasons from './reasons.js';
import service from './service.js';

export default { ...common, ...keys, ...mesh, ...now, ...outcomes, ...reasons, ...service };
