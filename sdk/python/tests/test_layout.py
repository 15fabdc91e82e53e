"""Each part of the package imports only those before it, and psycopg 3 only when it is needed."""

import ast
import subprocess
import sys
from importlib.util import resolve_name
from pathlib import Path

import sequential_inbox

ORDER = [
    "_styles", "_inbox", "_processing", "_workers", "_scheduler", "_consumer", "_psycopg", "django", "sqlalchemy",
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
