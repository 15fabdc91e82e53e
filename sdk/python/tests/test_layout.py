"""Each part imports only those before it, and psycopg 3 only when it is needed. Private members stay with their owners."""

import ast
import pkgutil
import re
import subprocess
import sys
from importlib.util import resolve_name
from pathlib import Path

import sequential_inbox
from pytest import MonkeyPatch, mark, raises
from sequential_inbox._libraries import asyncpg, django, psycopg, sqlalchemy

from stacks import started

ORDER = [
    "_libraries", "_styles", "_inbox", "_processing", "_workers", "_scheduler", "_consumer", "_psycopg", "django", "sqlalchemy",
    "_kafka", "kafka", "cloudevents", "__init__",
]


def imported_parts(file: Path, package: str) -> set[str]:
    names = set()
    for node in ast.walk(ast.parse(file.read_text())):
        if isinstance(node, ast.Import):
            names |= {it.name for it in node.names}
        elif isinstance(node, ast.ImportFrom):
            module = resolve_name("." * node.level + (node.module or ""), package)
            names |= {f"{module}.{it.name}" for it in node.names}
    return {it.split(".")[1] for it in names if it.startswith("sequential_inbox.")}


def test_no_import_runs_against_the_layout() -> None:
    root = Path(sequential_inbox.__file__).parent
    imports = set()
    for file in root.rglob("*.py"):
        path = file.relative_to(root.parent).with_suffix("")
        imports |= {(path.parts[1], it) for it in imported_parts(file, ".".join(path.parts[:-1]))}
    assert ("_kafka", "_scheduler") in imports
    assert {(part, used) for part, used in imports if ORDER.index(used) > ORDER.index(part)} == set()


def test_only_the_files_for_the_libraries_use_private_members_of_others() -> None:
    root, found = Path(sequential_inbox.__file__).parent, set()
    for file in set(root.rglob("*.py")) - set(root.glob("_libraries/*.py")):
        for node in ast.walk(ast.parse(file.read_text())):
            if isinstance(node, ast.Attribute) and re.match("_[a-z]", node.attr) and ast.unparse(node.value) != "self":
                found.add(f"{file.name} {node.attr}")
    assert found == {"_consumer.py _assemble", "_consumer.py _parts", "bulk.py _about", "signals.py _exit"}


@mark.parametrize(("name", "member"), [
    ("pool", "psycopg.Connection._try_cancel"),
    ("async_pool", "psycopg._connection_base.BaseConnection._start_query"),
    ("psycopg", "psycopg.Connection.wait"),
    ("psycopg2", "sqlalchemy.engine.Connection._commit_impl"),
    ("asyncpg", "asyncpg.connect_utils._cancel"),
    ("django", "psycopg.Connection._try_cancel"),
    ("django", "django.db.transaction.Atomic.__init__"),
])
def test_a_library_without_a_private_member_is_refused(name: str, member: str, monkeypatch: MonkeyPatch) -> None:
    for it in asyncpg, django, psycopg, sqlalchemy:
        it.check.cache_clear()
    with started(name) as stack, monkeypatch.context() as patch:
        patch.delattr(member)
        with raises(RuntimeError, match=f"(?i){member.partition('.')[0]} [0-9.]+ lacks .*, or a newer sequential-inbox"):
            stack.consumer("plain", stack.book)


@mark.parametrize(("name", "member"), [
    ("pool", "psycopg.Connection.wait"),
    ("psycopg2", "sqlalchemy.engine.Connection.__init__"),
    ("django", "django.db.transaction.Atomic.__init__"),
])
def test_a_wrapper_that_hides_the_code_of_a_library_is_accepted(name: str, member: str, monkeypatch: MonkeyPatch) -> None:
    for it in asyncpg, django, psycopg, sqlalchemy:
        it.check.cache_clear()
    own = pkgutil.resolve_name(member)
    with started(name) as stack, monkeypatch.context() as patch:
        patch.setattr(member, lambda *arguments, **options: own(*arguments, **options))
        stack.consumer("plain", stack.book)


def test_only_three_names_need_psycopg() -> None:
    program = """if True:
        import sys
        sys.modules["psycopg"] = sys.modules["psycopg_pool"] = None
        from pytest import raises
        from sequential_inbox import Message, Outcome, Permanent, Postpone, bulk, django, sqlalchemy, stop_on_signal
        for name in "AsyncConsumer", "Consumer", "install", "*":
            with raises(ModuleNotFoundError, match="psycopg"):
                exec(f"from sequential_inbox import {name}")"""
    subprocess.run([sys.executable, "-c", program], cwd=Path(sequential_inbox.__file__).parents[1], check=True)


def test_help_works_without_psycopg() -> None:
    program = "import sys; sys.modules['psycopg'] = None; import pydoc; pydoc.render_doc('sequential_inbox')"
    subprocess.run([sys.executable, "-c", program], check=True)
