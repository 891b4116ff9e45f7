// The section Load balancers: the instances of one agent's balancers, all routes, or one route.
import { html } from '../lib.js';
import { param, route } from '../route.js';
import { BalancersPage } from './balancers.js';
import { RoutePage } from './route.js';
import { RoutesPage } from './routes.js';

export function BalancersSection() {
  const routeId = param('origin');
  const isAboutRoutes = route.value.rest[0] === 'routes';
  const PageOfRoutes = routeId ? RoutePage : RoutesPage;
  return html`
    <${isAboutRoutes ? PageOfRoutes : BalancersPage} key=${routeId} origin=${routeId} />
  `;
}
