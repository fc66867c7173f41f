// Checks that the installed package still has the public API of earlier releases.
//
// usage: guard.js RELEASE.txt...   check against these records
//        guard.js                  print the record of the installed package
//
// A record has one line for each item, with facts about it. Every fact must stay true, and new ones may appear, except
// that an item cannot gain a `needs` fact, which names a required argument or property. Never edit a release's record.

import { readFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { dirname } from 'node:path';

import * as quorate from 'quorate';
import ts from 'typescript';

// Programs receive these interfaces and do not create them, so they can gain required properties.
const RESULTS = ['ChangePage', 'Sibling', 'Transaction'];

const index = createRequire(import.meta.url).resolve('quorate').replace(/js$/, 'd.ts');
const program = ts.createProgram([index], { strict: true, module: ts.ModuleKind.NodeNext, types: [] });
const checker = program.getTypeChecker();
const printer = ts.createPrinter({ removeComments: true });
const exported = checker.getExportsOfModule(checker.getSymbolAtLocation(program.getSourceFile(index)!)!);
const resolve = (symbol: ts.Symbol) => symbol.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(symbol) : symbol;
const isOurs = (node?: ts.Node) => node?.getSourceFile().fileName.startsWith(dirname(index)) ?? false;
const has = (node: ts.Declaration, flags: ts.ModifierFlags) => (ts.getCombinedModifierFlags(node) & flags) !== 0;
const isPublic = (node: ts.Declaration) => !has(node, ts.ModifierFlags.NonPublicAccessibilityModifier);
const isOptional = (symbol: ts.Symbol) => (symbol.flags & ts.SymbolFlags.Optional) !== 0;
const typeName = (type: ts.Type) => checker.typeToString(type, undefined, ts.TypeFormatFlags.NoTruncation);

const items = new Map<string, string[]>();
// The exports, and the unexported types that they mention.
const symbols = new Map(exported.map((symbol) => [symbol.name, resolve(symbol)]));

function show(node: ts.Node): string {
  const visit = (child: ts.Node): void => {
    const symbol = ts.isTypeReferenceNode(child) && checker.getSymbolAtLocation(child.typeName);
    const target = symbol && resolve(symbol);
    if (target && !(target.flags & ts.SymbolFlags.TypeParameter) && isOurs(target.declarations?.[0])) {
      if (!symbols.has(target.name)) symbols.set(target.name, target);
    }
    child.forEachChild(visit);
  };
  visit(node);
  return printer.printNode(ts.EmitHint.Unspecified, node, node.getSourceFile()).replace(/;?\s+/g, ' ');
}

/** Returns one fact for each alternative of an input's type, so that the type can widen. */
function accepts(name: string, node: ts.TypeNode): string[] {
  return (ts.isUnionTypeNode(node) ? node.types : [node]).map((member) => `${name}: ${show(member)}`);
}

function generics(node: ts.Declaration): string[] {
  return ts.getEffectiveTypeParameterDeclarations(node as ts.DeclarationWithTypeParameters).flatMap((variable, at) => [
    `<${variable.name.text}${variable.constraint ? ` extends ${show(variable.constraint)}` : ''}> at ${at}`,
    variable.default ? `<${variable.name.text}> = ${show(variable.default)}` : `needs <${variable.name.text}>`,
  ]);
}

function addSignatures(item: string, signatures: readonly ts.Signature[]): void {
  signatures.forEach((signature, overload) => {
    const node = signature.declaration as ts.SignatureDeclaration | undefined;
    if (!node || !isPublic(node)) return;
    const parameters = node.parameters.flatMap((parameter, at) => {
      const name = `${parameter.dotDotDotToken ? '...' : ''}${show(parameter.name)}`;
      const needs = parameter.questionToken ?? parameter.dotDotDotToken ? [] : [`needs ${name}`];
      return [`${name} at ${at}`, ...accepts(name, parameter.type!), ...needs];
    });
    const result = node.type && isOurs(node) ? [`returns ${show(node.type)}`] : [];
    items.set(overload ? `${item}#${overload + 1}` : item, [...result, ...generics(node), ...parameters]);
  });
}

function properties(item: string, type: ts.Type, isInput: boolean): string[] {
  return type.getProperties().flatMap((property) => {
    const node = property.declarations?.[0] as ts.PropertyDeclaration | undefined;
    if (!node || !isOurs(node) || !isPublic(node) || ts.isPrivateIdentifier(node.name)) return [];
    const { name, flags } = property;
    const needs = isInput && !isOptional(property) ? [`needs .${name}`] : [];
    if (flags & ts.SymbolFlags.Method) {
      addSignatures(`${item}.${name}`, checker.getTypeOfSymbol(property).getCallSignatures());
      return needs;
    }
    const isGetter = flags & ts.SymbolFlags.GetAccessor && !(flags & ts.SymbolFlags.SetAccessor);
    const writable = isGetter || has(node, ts.ModifierFlags.Readonly) ? [] : [`.${name} is writable`];
    if (isInput && isOptional(property)) return accepts(`.${name}?${writable.length ? '' : ' readonly'}`, node.type!);
    if (name === 'op') return needs; // Its value is in the item's name.
    const text = node.type ? show(node.type) : typeName(checker.getTypeOfSymbol(property));
    return [`.${name}${isOptional(property) ? '?' : ''}: ${text}`, ...writable, ...needs];
  });
}

function ancestors(type: ts.Type): string[] {
  const bases = checker.getDeclaredTypeOfSymbol(type.symbol).getBaseTypes() ?? [];
  return bases.flatMap((base) => [`is ${base.symbol.name}`, ...ancestors(base)]);
}

/** Describes a type alias. Each object in a union is an item, named by its `op` or else its required properties. */
function alternatives(name: string, type: ts.Type): string[] {
  return (type.isUnion() ? type.types : [type]).flatMap((member) => {
    const isAnonymous = member.isIntersection() || member.getSymbol()?.flags === ts.SymbolFlags.TypeLiteral;
    if (!isAnonymous) return [typeName(member)];
    const op = member.getProperty('op');
    const required = member.getProperties().filter((property) => !isOptional(property)).map(({ name }) => name);
    const labels = op ? typeName(checker.getTypeOfSymbol(op)).split(' | ') : [required.sort().join(', ')];
    for (const label of labels) items.set(`${name}(${label})`, properties(name, member, true));
    return [];
  });
}

for (const [name, symbol] of symbols) {
  const node = symbol.declarations![0]!;
  const facts = name in quorate ? ['value'] : exported.some((other) => other.name === name) ? ['type'] : [];
  const [type, value] = [checker.getDeclaredTypeOfSymbol(symbol), checker.getTypeOfSymbol(symbol)];
  items.set(name, facts);
  if (ts.isClassDeclaration(node)) {
    const isConstructed = name in quorate && !has(node, ts.ModifierFlags.Abstract);
    if (name in quorate) facts.push('type', ...(isConstructed ? ['concrete'] : []));
    facts.push(...generics(node), ...ancestors(type), ...properties(name, type, false));
    facts.push(...properties(`${name}.static`, value, false).map((fact) => `static ${fact}`));
    if (name in quorate) addSignatures(`new ${name}`, value.getConstructSignatures());
  } else if (ts.isInterfaceDeclaration(node)) {
    facts.push(...generics(node), ...properties(name, type, !RESULTS.includes(name)));
  } else if (ts.isTypeAliasDeclaration(node)) {
    facts.push(...generics(node), ...alternatives(name, type));
  } else if (ts.isFunctionDeclaration(node)) {
    addSignatures(`${name}()`, value.getCallSignatures());
  } else {
    const elements = checker.isTupleType(value) && checker.getTypeArguments(value as ts.TypeReference);
    facts.push(...(elements || [value]).map(typeName));
  }
}

function* breaks(path: string): Generator<string> {
  for (const line of readFileSync(path, 'utf8').trimEnd().split('\n')) {
    const [item, ...frozen] = line.split('; ');
    const current = items.get(item!);
    if (!current) {
      yield `${item} is missing`;
      continue;
    }
    for (const fact of new Set([...frozen, ...current])) {
      const isNeed = fact.startsWith('needs ');
      if (!(isNeed ? frozen : current).includes(fact)) yield `${item} ${isNeed ? 'now' : 'lost'} \`${fact}\``;
    }
  }
}

const paths = process.argv.slice(2);
if (paths.length === 0) for (const [item, facts] of items) console.log([item, ...facts].join('; '));
for (const path of paths) {
  for (const problem of breaks(path)) {
    console.error(`${path}: ${problem}`);
    process.exitCode = 1;
  }
}
