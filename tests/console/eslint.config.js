import js from '@eslint/js';
import globals from 'globals';

const MARKUP = '/^(dangerouslySetInnerHTML|innerHTML|outerHTML|insertAdjacentHTML|srcdoc)$/';

export default [
  { ignores: ['console/vendor/'] },
  js.configs.recommended,
  { rules: { eqeqeq: 'error', 'no-eval': 'error', 'no-shadow': 'error', 'no-var': 'error', 'prefer-const': 'error' } },
  { files: ['tests/**'], languageOptions: { globals: { ...globals.node, ...globals.browser } } },
  {
    files: ['console/**'],
    languageOptions: { globals: globals.browser },
    rules: {
      'no-console': 'error',
      'no-restricted-globals': ['error', 'localStorage', 'confirm', 'name', 'status', 'event', 'top', 'open'],
      'no-restricted-properties': ['error', { property: 'cookie', message: 'The token stays in session storage.' }],
      'no-restricted-syntax': [
        'error',
        { selector: `Identifier[name=${MARKUP}]`, message: 'User data must stay text.' },
        { selector: 'TemplateElement[value.raw=/innerHTML/i]', message: 'User data must stay text.' },
      ],
    },
  },
];
