"""Reads the OpenAPI document from standard input, and prints the types of the answers that the SDKs parse.

The argument is `python` or `typescript`. The script knows only the parts of JSON Schema that the document uses.
"""

import json
import keyword
import sys
from dataclasses import dataclass
from typing import Any

ANSWERS = (
    "Agent ClaimInfo HistoryChange HistoryPage HistoryRules JobChanges Job JobReceipt MarkedMember NextStream "
    "Outcomes Receipt StopEvent WatchEvent"
)
"""The components that the SDKs parse. The types to which these refer are printed too."""
NOTICE = "The JSON that a node answers. sdk/generate writes this file from docs/reference/openapi.json."

Schema = dict[str, Any]


@dataclass
class Field:
    name: str
    type: str
    is_required: bool


class Python:
    header = f'"""{NOTICE}"""\n\nfrom typing import Any, Literal, NotRequired, TypedDict, final'
    string, integer, number, boolean, null, object = "str", "int", "float", "bool", "None", "dict[str, Any]"
    array = "list[{}]"
    tuple = "tuple[{}]"
    alias = "{} = {}"

    def literals(self, values: list[str]) -> str:
        return f"Literal{json.dumps(values)}"

    def record(self, name: str, fields: list[Field]) -> str:
        types = {field.name: field.type if field.is_required else f"NotRequired[{field.type}]" for field in fields}
        if any(map(keyword.iskeyword, types)):
            items = ", ".join(f'"{key}": {kind}' for key, kind in types.items())
            return f'{name} = TypedDict("{name}", {{{items}}})'
        # Only for final classes does the presence of a key tell type checkers which one they have.
        body = "\n".join(f"    {key}: {kind}" for key, kind in types.items())
        return f"@final\nclass {name}(TypedDict):\n{body or '    pass'}"


class TypeScript:
    header = f"/** {NOTICE} */"
    string, integer, number, boolean, null = "string", "number", "number", "boolean", "null"
    object = "Record<string, unknown>"
    array = "Array<{}>"
    tuple = "[{}]"
    alias = "export type {} = {};"

    def literals(self, values: list[str]) -> str:
        return " | ".join(map(json.dumps, values))

    def record(self, name: str, fields: list[Field]) -> str:
        body = "".join(f"  {field.name}{'' if field.is_required else '?'}: {field.type};\n" for field in fields)
        return f"export interface {name} {{\n{body}}}" if body else self.alias.format(name, "Record<never, never>")


class Translator:
    def __init__(self, components: dict[str, Schema], language: Python | TypeScript) -> None:
        self.definitions: dict[str, str] = {}
        """Each definition comes after the ones to which it refers."""
        self._components = components
        self._language = language

    def component(self, name: str) -> str:
        """Defines a component and returns its name. For a plain string or number, it returns that type instead."""
        kind = self._type_of(self._components[name], name)
        return kind if kind.isidentifier() else self._define(name, self._language.alias.format(name, kind))

    def _define(self, name: str, definition: str) -> str:
        if self.definitions.setdefault(name, definition) != definition:
            raise SystemExit(f"two different types would be named {name}: make one of them a component")
        return name

    def _type_of(self, schema: Schema, name: str) -> str:
        """An object is defined under `name`."""
        language = self._language
        match schema:
            case {"allOf": [{"$ref": path}, {"type": "object"}], **own}:
                base = self._components[path.rpartition("/")[2]]
                own["properties"] = base["properties"] | own["properties"]
                own["required"] = base.get("required", []) + own.get("required", [])
                return self._type_of(own, name)
            case {"$ref": path} if "properties" not in schema:
                return self.component(path.rpartition("/")[2])
            case {"oneOf": variants} | {"anyOf": variants} if "properties" not in schema:
                # A variant without fields is empty. As an arbitrary object, it would hide the other variants.
                variants = [{"properties": {}} | it if it.get("type") == "object" else it for it in variants]
                return " | ".join(self._type_of(variant, name + _label_of(variant)) for variant in variants)
            case {"$ref": _} | {"oneOf": _} | {"anyOf": _} | {"allOf": _}:
                pass
            case {"type": [*kinds]}:
                return " | ".join(self._type_of(schema | {"type": kind}, name) for kind in kinds)
            case {"type": "string", "const": value}:
                return language.literals([value])
            case {"type": "string", "enum": values}:
                return language.literals([value for value in values if value is not None])
            case {"type": "array", "items": item, "minItems": count} if count == schema.get("maxItems"):
                return language.tuple.format(", ".join(count * [self._type_of(item, name)]))
            case {"type": "array", "items": item}:
                return language.array.format(self._type_of(item, name.removesuffix("s")))
            case {"type": "object", "properties": properties}:
                fields = [
                    Field(key, self._type_of(value, name + _capitalised(key)), key in schema.get("required", ()))
                    for key, value in properties.items()
                ]
                return self._define(name, language.record(name, fields))
            case {"type": "string" | "integer" | "number" | "boolean" | "null" | "object" as kind}:
                return str(getattr(language, kind))
        raise SystemExit(f"cannot translate the schema of {name}: {json.dumps(schema)}")


def _label_of(variant: Schema) -> str:
    """Names a variant that is not a component after its first field."""
    return _capitalised(next(iter(variant.get("properties", ())), "empty"))


def _capitalised(name: str) -> str:
    return "".join(filter(str.isalnum, name.title()))


def main() -> None:
    language = Python() if sys.argv[1] == "python" else TypeScript()
    translator = Translator(json.load(sys.stdin)["components"]["schemas"], language)
    for name in ANSWERS.split():
        translator.component(name)
    print(language.header, *translator.definitions.values(), sep="\n\n")


if __name__ == "__main__":
    main()
