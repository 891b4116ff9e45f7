// The conditions and the options of routes, in words.
import { html } from '../lib.js';
import { rich, t, user } from '../text.js';

/** @param {string} text */
export const code = (text) => html`
  <code>${user(text)}</code>
`;

/** @param {View} what @param {ValueMatch} match */
function comparison(what, { Exact, Prefix, Suffix, Regex, Invert }) {
  const values = { what, value: code(Exact || Prefix || Suffix || Regex || '') };
  const condition = Exact
    ? rich('{what} is {value}', values)
    : Prefix
      ? rich('{what} starts with {value}', values)
      : Suffix
        ? rich('{what} ends with {value}', values)
        : Regex
          ? rich('{what} matches {value}', values)
          : rich('{what} is present', values);
  return Invert ? rich('not: {condition}', { condition }) : condition;
}

/** All of them must hold. @param {HttpMatch} [match] @returns {View[]} */
export function conditions(match = {}) {
  const { PathExact: Exact, PathPrefix: Prefix, PathRegex: Regex, Methods } = match;
  const path = match.CaseInsensitive ? t('the path, in any case,') : t('the path');
  return [
    Methods && comparison(t('the method'), { Exact: Methods.join(' | ') }),
    (Exact || Prefix || Regex) && comparison(path, { Exact, Prefix, Regex }),
    ...(match.Header ?? []).map((header) =>
      comparison(rich('header {name}', { name: code(header.Name) }), header),
    ),
    ...(match.QueryParam ?? []).map((parameter) =>
      comparison(rich('parameter {name}', { name: code(parameter.Name) }), parameter),
    ),
  ].filter(Boolean);
}

/** What a route does to a request, besides sending it on. @param {RouteDestination} [destination] */
export function routeOptions(destination = {}) {
  const { PrefixRewrite, RequestTimeout, NumRetries, RetryOn, RetryOnStatusCodes } = destination;
  const cases = [
    ...(destination.RetryOnConnectFailure ? ['connect-failure'] : []),
    ...(RetryOn ?? []),
    ...(RetryOnStatusCodes ?? []),
  ].join(', ');
  return [
    PrefixRewrite && rich('prefix becomes {path}', { path: code(PrefixRewrite) }),
    RequestTimeout && t('timeout {time}', { time: RequestTimeout }),
    NumRetries && t('{n} retry|{n} retries', { n: NumRetries }),
    cases && rich('retries on {cases}', { cases: user(cases) }),
    (destination.RequestHeaders || destination.ResponseHeaders) && t('changes headers'),
  ].filter(Boolean);
}

/** @param {View[]} parts Those that are empty are left out. */
export const joined = (parts, separator = ' · ') =>
  parts.filter(Boolean).map((part, at) => [at > 0 && separator, part]);
