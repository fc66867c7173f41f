import js from '@eslint/js';

export default [
  js.configs.recommended,
  {
    languageOptions: { globals: { console: 'readonly', performance: 'readonly', process: 'readonly' } },
    rules: { eqeqeq: 'error', 'max-len': ['error', 120] },
  },
];
