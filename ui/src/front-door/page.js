// The section Load balancers: the instances of one agent's balancers, all routes, or one route.
import { html } from '../lib.js';
import { param, route } from '../route.js';
import { BalancersPage } from './balancers.js';
import { RoutePage } from './route.js';
import { RoutesPage } from './routes.js';

export function BalancersSection() {
  const origin = param('origin');
  const routes = origin ? RoutePage : RoutesPage;
  return html`
    <${route.value.rest[0] === 'routes' ? routes : BalancersPage} key=${origin} origin=${origin} />
  `;
}
