// Prints the manual's list of the TypeScript SDK's public names. NODE_PATH must lead to the package typescript.

import { createRequire } from "node:module";
import { join } from "node:path";

const ts = createRequire(import.meta.url)("typescript");

const INTRODUCTION = `# TypeScript API

<!-- sdk/generate writes this page from the sources of the SDK. -->

The [guide](../guides/typescript.md) has examples, and the [SDK reference](sdks.md) has the corner cases.
Times are in milliseconds. Import \`startNode\` and \`TestNode\` from \`tidings/testing\`.`;

const entryPoints = ["index.ts", "testing.ts"].map((name) => join(import.meta.dirname, "../typescript/src", name));
const program = ts.createProgram(entryPoints, { module: ts.ModuleKind.NodeNext, noLib: true, types: [] });
const checker = program.getTypeChecker();
const printer = ts.createPrinter({ removeComments: true });

const exported = entryPoints
  .flatMap((file) => checker.getExportsOfModule(checker.getSymbolAtLocation(program.getSourceFile(file))))
  .map(declarationOf)
  .sort((left, right) => (left.name.text < right.name.text ? -1 : 1));

function declarationOf(symbol) {
  return (symbol?.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(symbol) : symbol)?.declarations?.[0];
}

function textOf(node) {
  return printer.printNode(ts.EmitHint.Unspecified, node, node.getSourceFile()).replace(/\s+/g, " ");
}

function summaryOf(node) {
  const comment = ts.getTextOfJSDocComment(node.jsDoc?.at(-1)?.comment) ?? "";
  return comment.replace(/\s+/g, " ").split(/(?<=\.) /)[0];
}

function signatureOf(node) {
  const generics = node.typeParameters ? `<${node.typeParameters.map(textOf).join(", ")}>` : "";
  const name = ts.isConstructorDeclaration(node) ? "constructor" : textOf(node.name).replace(/^\{.*/, "options");
  const type = node.type ? textOf(node.type) : checker.typeToString(checker.getTypeAtLocation(node));
  if (ts.isTypeAliasDeclaration(node)) return `type ${name}${generics} = ${type}`;
  if (node.parameters && !ts.isGetAccessor(node))
    return `${name}${generics}(${node.parameters.map(signatureOf).join(", ")})${node.type ? `: ${type}` : ""}`;
  const isOptional = node.questionToken || (ts.isParameter(node) && node.initializer);
  return isOptional ? `${name}?: ${type.replace(/ \| undefined$/, "")}` : `${name}: ${type}`;
}

function isListed(member) {
  const name = member.name?.getText() ?? "";
  const hidden = ts.ModifierFlags.NonPublicAccessibilityModifier | ts.ModifierFlags.Override;
  const isInternal = ts.getJSDocTags(member).some((tag) => tag.tagName.text === "internal");
  const hasOverloads = member.body && member.parent.members.some((it) => !it.body && it.name?.getText() === name);
  return !(/^[#[]/.test(name) || ts.getCombinedModifierFlags(member) & hidden || isInternal || hasOverloads);
}

/** The members of a base that the package does not export count as the type's own. */
function contentOf(declaration) {
  const content = { bases: [], members: declaration.members.filter(isListed) };
  for (const type of declaration.heritageClauses?.flatMap((clause) => clause.types) ?? []) {
    const base = declarationOf(checker.getSymbolAtLocation(type.expression));
    const inherited = base && !exported.includes(base) ? contentOf(base) : { bases: [textOf(type)], members: [] };
    content.bases.push(...inherited.bases);
    content.members.push(...inherited.members.filter((member) => !content.members.some(isNamedLike(member))));
  }
  return content;
}

const isNamedLike = (member) => (other) => other.name?.getText() === member.name?.getText();
const asCode = (texts) => texts.map((text) => `\`${text}\``).join(", ");

/** Fields without a description share a line. */
function listOf(nodes) {
  const plain = nodes.filter((node) => !summaryOf(node) && /^\w+\??:/.test(signatureOf(node)));
  const others = nodes.filter((node) => !plain.includes(node));
  const lines = [asCode(plain.map(signatureOf)), ...others.map((node) => `\`${signatureOf(node)}\` ${summaryOf(node)}`)];
  return lines.flatMap((line) => (line ? `- ${line.trim()}` : [])).join("\n");
}

const blocks = [INTRODUCTION, listOf(exported.filter((declaration) => !declaration.members))];
const errors = [];
for (const declaration of exported.filter((declaration) => declaration.members)) {
  const { bases, members } = contentOf(declaration);
  const name = declaration.name.text;
  if (name.endsWith("Error")) {
    const fields = asCode(members.filter((member) => member.name).map(signatureOf));
    errors.push(`- \`${name}\`${fields && ` (${fields})`} ${summaryOf(declaration)}`.trim());
  } else {
    const description = `${summaryOf(declaration)} ${bases.length > 0 ? `Extends ${asCode(bases)}.` : ""}`;
    blocks.push(`## ${name}`, description.trim(), listOf(members));
  }
}
console.log([...blocks, "## Errors", errors.join("\n")].filter(Boolean).join("\n\n"));
