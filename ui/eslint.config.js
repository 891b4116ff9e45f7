import js from '@eslint/js';
import globals from 'globals';

export default [
  { ignores: ['vendor'] },
  js.configs.recommended,
  { languageOptions: { globals: globals.browser } },
  { files: ['tests/**', 'tools/**'], languageOptions: { globals: globals.node } },
  {
    files: ['src/**'],
    // Text of users must stay text.
    rules: {
      'no-restricted-syntax': [
        'error',
        'Identifier[name=/innerHTML|outerHTML|insertAdjacentHTML/i]',
        'TemplateElement[value.raw=/innerHTML/i]',
      ],
    },
  },
];
