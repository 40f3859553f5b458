"""The OpenAPI file is valid, and the server does what it says."""

import json
import os
import urllib.parse

import jsonschema
import yaml
from harness import ROOT
from openapi_spec_validator import validate
from test_http_types import ask

with open(os.path.join(ROOT, "src/object/http/openapi.yaml"), "rb") as file:
    TEXT = file.read()
SPEC = yaml.safe_load(TEXT)
METHODS = ("get", "head", "put", "post", "patch", "delete")
OPERATIONS = {
    item[method]["operationId"]: (method, path)
    for path, item in SPEC["paths"].items()
    for method in METHODS
    if method in item
}
ANY, OTHER = {"If-None-Match": "*"}, {"If-Match": '"other"'}
PUTS = [
    {"key": "a/b", "value": "", "ifNoneMatch": "*"},
    {"key": "c", "value": "dg==", "ttl": "never", "contentType": "a/b"},
]
# In order: operation, the status, parameters and body. The key is always a/b.
CALLS = [
    ("getObject", 404, {}, None),
    ("headObject", 404, {}, None),
    ("setObjectTtl", 404, {"ttl": "9"}, None),
    ("cacheGet", 404, {}, None),
    ("putObject", 201, ANY, b"bytes"),
    ("putObject", 204, {"X-Ttl-Seconds": "9000"}, b"bytes"),
    ("setObjectTtl", 204, {"ttl": "2h13m20s"}, None),
    *(
        (name, 412, OTHER, None)
        for name in ("getObject", "headObject", "putObject", "deleteObject")
    ),
    ("setObjectTtl", 412, {"ttl": "9", **OTHER}, None),
    ("setObjectTtl", 400, {}, None),
    *((name, 200, {}, None) for name in ("getObject", "headObject", "cacheHead", "getTopology")),
    *((name, 304, ANY, None) for name in ("getObject", "headObject")),
    ("getObject", 206, {"Range": "bytes=1-2"}, None),
    ("getObject", 416, {"Range": "bytes=9-"}, None),
    ("batchPut", 200, {}, {"objects": PUTS}),
    ("batchGet", 200, {}, {"keys": ["a/b", "none"]}),
    ("cacheGet", 200, {"start": 1, "end": 2}, None),
    ("listObjects", 200, {"prefix": "a", "limit": 1, "start_key": "a"}, None),
    ("cacheList", 200, {"continuation_token": "a"}, None),
    ("cacheListEntries", 200, {}, None),
    ("cachePut", 200, {"ttl_seconds": 9000}, {"data": "dg=="}),
    ("cachePost", 200, {}, {"data": "dg==", "ttlSeconds": 9000}),
    ("cacheDelete", 200, {}, None),
    ("deleteObject", 204, {}, None),
    ("batchDelete", 200, {}, {"keys": ["c", ""]}),
    ("deleteObjects", 200, {"prefix": "a"}, None),
    ("deleteObjects", 200, {"all": True, "dry_run": True}, None),
]


def resolved(node):
    """Without references, and with no room for members that a schema does not name."""
    if isinstance(node, list):
        return [resolved(element) for element in node]
    if not isinstance(node, dict):
        return node
    if "$ref" in node:
        _, _, kind, name = node["$ref"].split("/")
        return resolved(SPEC["components"][kind][name])
    closed = {"additionalProperties": False} if "properties" in node else {}
    return {name: resolved(value) for name, value in node.items()} | closed


def call(node, name, arguments, body):
    """Builds the request from the file, as a generated client does."""
    method, path = OPERATIONS[name]
    item = resolved(SPEC["paths"][path])
    known = {p["name"]: p for p in item.get("parameters", []) + item[method].get("parameters", [])}
    sent = {"query": {}, "header": {}}
    for field, value in arguments.items():
        jsonschema.validate(value, known[field]["schema"])
        sent[known[field]["in"]][field] = value if isinstance(value, str) else json.dumps(value)
    if isinstance(body, dict):
        kind = sent["header"]["Content-Type"] = "application/json"
        jsonschema.validate(body, item[method]["requestBody"]["content"][kind]["schema"])
        body = json.dumps(body)
    target = path.format(key="a%2Fb") + "?" + urllib.parse.urlencode(sent["query"])
    return ask(node, method.upper(), target, body, sent["header"])


def test_the_file_is_valid_and_served(node):
    validate(SPEC)
    status, headers, body = ask(node, "GET", "/v1/openapi.yaml")
    assert (status, headers["content-type"], body) == (200, "application/yaml", TEXT)


def test_every_response_that_it_names_occurs_and_fits(new_node):
    node = new_node()
    responses = {
        name: resolved(SPEC["paths"][path][method]["responses"])
        for name, (method, path) in OPERATIONS.items()
    }
    for name, expected, arguments, body in CALLS:
        status, headers, answer = call(node, name, arguments, body)
        assert status == expected and "warning" not in headers, (name, answer)
        response = responses[name].get(str(status), responses[name]["default"])
        if name in ("getObject", "headObject", "putObject", "setObjectTtl"):
            assert all(field in headers for field in response.get("headers", ())), name
        if answer and "*/*" not in response["content"]:
            schema = response["content"][headers["content-type"]]["schema"]
            jsonschema.validate(json.loads(answer), schema)
    named = {(name, int(s)) for name in responses for s in responses[name] if s != "default"}
    assert named - {(name, status) for name, status, _, _ in CALLS} == set()


def test_methods_that_it_does_not_name_are_refused(node):
    for path, item in SPEC["paths"].items():
        for method in set(METHODS) - set(item) - {"head"}:
            assert ask(node, method.upper(), path.format(key="k"))[0] in (405, 501), (method, path)
