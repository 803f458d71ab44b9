// A program that prints the public names of the installed package, one promise on each line.

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { dirname } from "node:path";
// TypeScript 7 has no such API for its type checker.
import ts from "typescript6";

const require = createRequire(import.meta.url);
const INDEX = declarationsOf("mks-client");

function declarationsOf(module: string): string {
  return require.resolve(module).replace(/js$/, "d.ts");
}

/** The declarations of each module that the package exports, by the prefix of its lines. */
function modules(): Map<string, string> {
  const paths = Object.keys(require("mks-client/package.json").exports);
  const files = new Map([["", INDEX]]);
  for (const path of paths.filter((path) => path !== "." && !path.endsWith(".json"))) {
    const name = path.slice("./".length);
    files.set(`${name}: `, declarationsOf(`mks-client/${name}`));
  }
  return files;
}

function isPublic(declaration: ts.Declaration): boolean {
  const name = ts.getNameOfDeclaration(declaration);
  const isHidden = ts.getCombinedModifierFlags(declaration) & ts.ModifierFlags.NonPublicAccessibilityModifier;
  const isOwn = declaration.getSourceFile().fileName.startsWith(dirname(INDEX));
  return isOwn && !isHidden && !(name && ts.isPrivateIdentifier(name));
}

function isOptional(member: ts.Symbol): boolean {
  return (member.flags & ts.SymbolFlags.Optional) !== 0;
}

/** One line for each valid number of arguments. So a new parameter keeps all lines only if it is optional. */
function* callLines(name: string, signatures: readonly ts.Signature[]): Generator<string> {
  for (const { parameters } of signatures.map((signature) => signature.getDeclaration())) {
    const names = parameters.map((parameter) => parameter.name.getText());
    const required = parameters.filter((parameter) => !parameter.questionToken && !parameter.dotDotDotToken).length;
    for (let count = required; count <= names.length; count++) yield `${name}(${names.slice(0, count).join(", ")})`;
  }
}

function* typeLines(checker: ts.TypeChecker, name: string, type: ts.Type): Generator<string> {
  let members = type.getProperties().filter((member) => member.declarations?.some(isPublic));
  if (members.length > 0 && members.every(isOptional)) yield `${name} may be empty`;
  if (type.isClass() && name.startsWith("errors.")) {
    for (let base = type.getBaseTypes()?.[0]; base; base = base.getBaseTypes()?.[0]) {
      yield `${name} is caught as ${base.symbol.name}`;
    }
    // The inherited members have their lines in the base class.
    members = members.filter((member) => type.symbol.members?.has(member.escapedName));
  }
  for (const member of members) {
    const path = `${name}.${checker.symbolToString(member)}`;
    const memberType = checker.getTypeOfSymbol(member);
    yield isOptional(member) ? `${path}?` : path;
    if (memberType.isStringLiteral()) yield `${path} is "${memberType.value}"`;
    yield* callLines(path, memberType.getCallSignatures());
  }
}

function* moduleLines(checker: ts.TypeChecker, prefix: string, module: ts.Symbol): Generator<string> {
  for (const exported of checker.getExportsOfModule(module)) {
    const name = prefix + exported.name;
    const symbol = exported.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(exported) : exported;
    yield name;
    if (symbol.flags & ts.SymbolFlags.Module) yield* moduleLines(checker, `${name}.`, symbol);
    if (symbol.flags & ts.SymbolFlags.Type) yield* typeLines(checker, name, checker.getDeclaredTypeOfSymbol(symbol));
    if (symbol.flags & ts.SymbolFlags.Value && !exported.declarations?.some(ts.isTypeOnlyExportDeclaration)) {
      const type = checker.getTypeOfSymbol(symbol);
      const isOwn = ({ declaration }: ts.Signature) => declaration && isPublic(declaration);
      yield `${name} is a value`;
      yield* callLines(name, type.getCallSignatures());
      yield* callLines(`${name}.constructor`, type.getConstructSignatures().filter(isOwn));
    }
  }
}

function* publicLines(): Generator<string> {
  const files = modules();
  const lib = ["lib.es2023.d.ts", "lib.esnext.disposable.d.ts"];
  const program = ts.createProgram([...files.values()], { strict: true, module: ts.ModuleKind.Node16, lib, types: [] });
  const checker = program.getTypeChecker();
  for (const [prefix, file] of files) {
    const module = checker.getSymbolAtLocation(program.getSourceFile(file) ?? assert.fail(`there is no ${file}`));
    yield* moduleLines(checker, prefix, module ?? assert.fail(`${file} exports nothing`));
  }
}

console.log("# Written by `./dev keep-release`. See clients/typescript/tests/released.test.ts.");
console.log([...new Set(publicLines())].sort().join("\n"));
