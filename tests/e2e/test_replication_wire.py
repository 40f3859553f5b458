"""core/replica/wire.c against the code that protoc generates from ocache_replica.proto."""

import os
import subprocess

import pytest
from harness import ROOT, stubs

# Fields with a small range. All others get a value of their own.
SMALL = {"op": 5, "kind": 2, "reads": 3, "answer": 4, "factor": 5, "role": 3, "presence": 4}
SMALL |= {"wanted_factor": 5, "protocol": 2, "expiry_detail": 999}
C_NAMES = {"number": "clock"}
C_NAMES |= {"progress": "progress.stamp", "put_seq": "progress.put_seq"}
C_NAMES |= {"to_progress": "to_progress.stamp", "to_put_seq": "to_progress.put_seq"}
C_NAMES |= {"from_progress": "from_progress.stamp", "from_put_seq": "from_progress.put_seq"}


def filled(name, flag=None):
    """Of the booleans only `flag` is set, so that no two can be confused."""
    message = getattr(stubs().ocache_replica_pb2, name)()
    for field in message.DESCRIPTOR.fields:
        text = f"field-{field.number:02}"
        by_type = {
            field.TYPE_STRING: text,
            field.TYPE_BYTES: text.encode(),
            field.TYPE_BOOL: field.name == flag,
            field.TYPE_UINT64: SMALL.get(field.name, 1000 + field.number),
        }
        if field.name == "rows":
            message.rows.extend([filled("Row")] * 2)
        elif field.message_type:
            getattr(message, field.name).CopyFrom(filled(field.message_type.name))
        else:
            setattr(message, field.name, by_type[field.type])
    return message


def as_text(value):
    return value.decode() if isinstance(value, bytes) else str(value * 1)


@pytest.mark.parametrize("name", ["Greeting", "Table", "Row", "Item", "Reply"])
def test_both_codecs_agree_on_every_field(name):
    build = os.environ.get("OCACHE_BUILD", os.path.join(ROOT, "build"))
    command = [os.path.join(build, "tests", "unit", "replica", "replica_wire_echo"), name]
    fields = [f for f in filled(name).DESCRIPTOR.fields if not f.message_type]
    for flag in [None, *(f.name for f in fields if f.type == f.TYPE_BOOL)]:
        sent = filled(name, flag)
        echo = subprocess.run(
            command, input=sent.SerializeToString(), capture_output=True, check=True, timeout=60
        )
        assert dict(line.split() for line in echo.stderr.decode().splitlines()) == {
            C_NAMES.get(f.name, f.name): as_text(getattr(sent, f.name)) for f in fields
        }
        assert type(sent).FromString(echo.stdout) == sent
