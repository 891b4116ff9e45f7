export const html: (texts: TemplateStringsArray, ...values: unknown[]) => import('preact').VNode;
export { render } from 'preact';
export { useEffect, useLayoutEffect, useMemo, useRef, useState } from 'preact/hooks';
export { signal } from '@preact/signals';
