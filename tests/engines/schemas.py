"""Random JSON schemas. They have upper bounds, so that a model that has never seen JSON finishes most responses."""

from random import Random

WORDS = ["a", "name", "größe", "東京", "🧭", 'say "hi"', "back\\slash", "line\nbreak", "", "$ref", "a/b~c", "\u2028", "e\u0301"]
PATTERNS = [r"^[A-Z]{2}-\d{3}$", "^(yes|no)( please)?$", "^[α-ω]{1,4}$", r"^\w{1,5}@[a-z]{2}\.io$", '^["\\\\\n]{2}$', "^#[0-9a-f]{6}$",
            r"^[^a-z\s]{1,3}$", "^.{2}$", r"^\S\s\w\d$"]
FORMATS = ["date", "time", "date-time", "uuid", "ipv4", "ipv6"]


def schema(random: Random) -> dict:
    node = {"type": "object", "additionalProperties": False, "required": ["value"], "properties": {
        "children": {"type": "array", "items": {"$ref": "#/$defs/node"}, "maxItems": 2}, "value": leaf(random)}}
    return value(random, 3) | {"$defs": {"node": node}}


def value(random: Random, depth: int) -> dict:
    inner = lambda least: [value(random, depth - 1) for _ in range(random.randint(least, 3))]
    match random.randrange(8) if depth else None:
        case 0 | 1:
            properties = dict(zip(random.sample(WORDS, 3), inner(1)))
            required = [name for name in properties if random.random() < 0.7]
            return {"type": "object", "properties": properties, "required": required, "additionalProperties": False}
        case 2:
            return {"type": "array", "items": value(random, depth - 1), "minItems": (least := random.randrange(3)), "maxItems": least + 1}
        case 3:
            return {"type": "array", "prefixItems": inner(1), "items": False, "minItems": 1}
        case 4:
            return {"anyOf": inner(2)}
        case 5:
            return {"$ref": "#/$defs/node"}
    return leaf(random)


def leaf(random: Random) -> dict:
    low, width = random.randint(-1000, 1000), random.choice([7, 90, 10**6])
    lower, upper = random.choice(["minimum", "exclusiveMinimum"]), random.choice(["maximum", "exclusiveMaximum"])
    return random.choice([
        {"type": "integer", lower: low, upper: low + width},
        {"type": "integer", lower: low, upper: low + width, "multipleOf": random.choice([2, 3, 5])},
        {"type": "number", lower: low / 8, upper: (low + width) / 8},
        {"type": "string", "minLength": (least := random.randrange(6)), "maxLength": least + random.randrange(6)},
        {"type": "string", "pattern": random.choice(PATTERNS)},
        {"type": "string", "format": random.choice(FORMATS)},
        {"type": "string", "format": random.choice(["duration", "email", "hostname"]), "maxLength": 12},
        {"enum": random.sample([*WORDS, None, True, 1, -2.5, [1, "ü"], {"k": []}], 4)},
        {"const": random.choice(WORDS)},
        {"type": ["boolean", "null"]},
        {"allOf": [{"type": "integer", lower: low}, {upper: low + width}]},
    ])
