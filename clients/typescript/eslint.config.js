import js from '@eslint/js';
import typescript from 'typescript-eslint';

export default [
  { ignores: ['build/', 'dist/'] },
  js.configs.recommended,
  ...typescript.configs.recommendedTypeChecked.map((config) => ({ ...config, files: ['**/*.ts'] })),
  { rules: { eqeqeq: 'error', 'max-len': ['error', 120] } },
  {
    files: ['**/*.ts'],
    languageOptions: { parserOptions: { projectService: true } },
    rules: {
      '@typescript-eslint/no-floating-promises': [
        'error',
        { allowForKnownSafeCalls: [{ from: 'package', package: 'node:test', name: 'test' }] },
      ],
    },
  },
  // A browser must be able to load the package, so it reaches Node.js only through runtime.ts.
  {
    files: ['src/**'],
    rules: {
      'no-restricted-globals': ['error', 'Buffer', 'process'],
      '@typescript-eslint/no-restricted-imports': ['error', { patterns: [{ regex: '^[^.]', allowTypeImports: true }] }],
    },
  },
];
