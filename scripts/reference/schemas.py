"""Pages from JSON schemas: resources, the admin API and drill files."""

import json
from typing import Any

from markdown import table, text

Json = dict[str, Any]
# The leader writes the other kinds, and commands write those with private keys.
KINDS = "region zone node policy guard tenant key issuer tool model version deployment drain split rollout freeze domain".split()


class Types:
    """Describes objects, and after them all that they refer to."""

    def __init__(self, named: Json, elsewhere: dict[str, str] = {}) -> None:
        self.named, self.elsewhere = named, elsewhere
        self.mentioned: list[str] = []

    def resolve(self, schema: Json) -> tuple[str, Json]:
        """The name and the schema behind references and nullability."""
        choices = [it for key in ("allOf", "anyOf") for it in schema.get(key, []) if it.get("type") != "null"]
        if len(choices) == 1:
            return self.resolve(choices[0])
        name = schema.get("$ref", "").rpartition("/")[2]
        return name, self.named.get(name, schema)

    def name(self, of: Json | bool) -> str:
        if isinstance(of, bool):
            return "any"
        name, schema = self.resolve(of)
        variants = schema.get("oneOf") or schema.get("anyOf") or []
        if name and any("properties" in it or "description" in it for it in variants) or name and "properties" in schema:
            if name not in self.mentioned and name not in self.elsewhere:
                self.mentioned.append(name)
            return f"[{name}]({self.elsewhere.get(name, '')}#{name.lower()})"
        if variants:
            return " or ".join(self.name(it) for it in variants if it.get("type") != "null")
        if values := schema.get("enum", [schema["const"]] if "const" in schema else []):
            return ", ".join(f"`{it}`" for it in values if it is not None)
        if "items" in schema:
            return f"list of {self.name(schema['items'])}"
        if values := [schema.get("additionalProperties"), *schema.get("patternProperties", {}).values()][-1]:
            return f"map of {self.name(values)}"
        kind = schema.get("type", "any")
        return str(kind if isinstance(kind, str) else kind[0])

    def about(self, of: Json) -> str:
        inner = self.resolve(of)[1]
        return text(of.get("description") or ("" if "enum" in inner else inner.get("description", "")))

    def fields(self, schema: Json) -> str:
        def row(name: str, field: Json) -> list[str]:
            default = field.get("default")
            shown = "required" if name in schema.get("required", []) else "" if default in (None, [], {}, "") else f"`{json.dumps(default)}`"
            return [f"`{name}`", self.name(field), shown, self.about(field)]

        fields: Json = {name: {} if isinstance(field, bool) else field for name, field in schema.get("properties", {}).items()}
        return table(["Field", "Type", "Default", "Meaning"], (row(*field) for field in fields.items()))

    def describe(self, schema: Json) -> str:
        page = (f"\n{text(schema['description'])}\n" if "description" in schema else "") + self.fields(schema)
        variants = schema.get("oneOf") or schema.get("anyOf") or []
        page += table(["Value", "Meaning"], ([self.name(it), self.about(it)] for it in variants if "properties" not in it))
        for variant in (it for it in variants if "properties" in it):
            tags = {name: field["const"] for name, field in variant["properties"].items() if "const" in field}
            rest = {name: field for name, field in variant["properties"].items() if name not in tags}
            page += "".join(f"\n### {name} = {value}\n" for name, value in tags.items()) + self.describe(variant | {"properties": rest})
        return page

    def all_mentioned(self) -> str:
        # The list grows while it is read.
        return "".join(f"\n## {name}\n{self.describe(self.named[name])}" for name in self.mentioned)


def described_resources(api: Json) -> tuple[Types, str]:
    types = Types(api["components"]["schemas"])
    kinds = {name: schema for variant in types.named["Resource"]["oneOf"] for name, schema in variant["properties"].items()}
    listed = table(["In a file", "Fields", "Meaning"], ([f"`[[{kind}]]`", types.name(kinds[kind]), types.about(kinds[kind])] for kind in KINDS))
    return types, listed + types.all_mentioned()


def resources(api: Json) -> str:
    return ("# Resources\n\nThe fields of the files that [`rhumb get` prints and `rhumb apply` reads](../tasks/resources-as-files.md). The admin API and\n"
            "the Terraform provider use the same names. Amounts of money are quoted strings.\n" + described_resources(api)[1])


def admin_api(api: Json) -> str:
    types = Types(api["components"]["schemas"], dict.fromkeys(described_resources(api)[0].mentioned, "resources.md"))

    def bodies(message: Json) -> str:
        return "".join(f" {types.name(it['schema']) if 'schema' in it else kind}" for kind, it in message.get("content", {}).items())

    page = "# Admin API\n\n[Call the admin API](../tasks/admin-api.md) has examples. Voters serve this description as OpenAPI 3.1 at `/v1/openapi.json`,\nwithout a token.\n"
    for path, methods in api["paths"].items():
        for method, operation in methods.items():
            page += f"\n## {method.upper()} {path}\n\n{text(operation['summary'])}. {text(operation.get('description', ''))}".rstrip() + "\n"
            parameters = operation.get("parameters", [])
            page += table(["Parameter", "In", "Meaning"], ([f"`{it['name']}`", it["in"], types.about(it["schema"] | it)] for it in parameters))
            page += f"\nBody:{bodies(operation['requestBody'])}\n" if "requestBody" in operation else ""
            page += "".join(f"\nResponse {status}{':' * bool(bodies(it))}{bodies(it)}\n" for status, it in operation["responses"].items() if status[0] == "2")
    page += f"\n## Errors\n\nEach status from 400 on comes with an {types.name({'$ref': '/ErrorResponse'})}.\n"
    return page + types.all_mentioned()


def drill_files(schema: Json) -> str:
    types = Types(schema["$defs"])
    return "# Drill files\n\n[Write a drill](../tasks/drills.md#write-one) has an example.\n" + types.fields(schema) + types.all_mentioned()
