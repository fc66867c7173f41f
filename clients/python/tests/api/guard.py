"""Checks that the installed package still has the public API of earlier releases.

usage: guard.py RELEASE.txt...   check against these records
       guard.py                  print the record of the installed package

A record has one line for each item, with facts about it. Every fact must stay true, and new ones may appear, except
that an item cannot gain a `needs` fact, which names a required argument. Never edit a release's record.
"""

import dataclasses
import enum
import inspect
import sys
import typing
from collections.abc import Iterator
from pathlib import Path
from types import NoneType, UnionType
from typing import Any, Literal, TypeVar, Union, Unpack, get_args, get_origin, get_type_hints

import quorate

Record = dict[str, list[str]]

ALIASES = ("Duration", "Key", "Level")
# The constructors of these classes take private types.
NOT_CONSTRUCTED = ("Bucket", "Lock", "Transaction", "AsyncBucket", "AsyncLock", "AsyncTransaction", "RequestError")
PROTOCOLS = ("__enter__", "__exit__", "__aenter__", "__aexit__")


def members(hint: Any) -> set[str]:
    """Returns the alternatives of a type. Each is a fact about a parameter, so that its type can widen."""
    origin, arguments = get_origin(hint), get_args(hint)
    if origin in (Union, UnionType):
        return set().union(*map(members, arguments))
    if origin is Literal:
        return set(map(repr, arguments))
    if isinstance(hint, list):
        return {f"[{', '.join(map(show, hint))}]"}
    if origin:
        return {show(origin) + show(list(arguments))}
    return {"None" if hint is NoneType else getattr(hint, "__name__", repr(hint))}


def abbreviated(hint: Any) -> list[str]:
    names = members(hint)
    for alias in ALIASES:
        if hasattr(quorate, alias) and (parts := members(getattr(quorate, alias))) <= names:
            names = names - parts | {alias}
    return sorted(names)


def show(hint: Any) -> str:
    return " | ".join(abbreviated(hint))


def function_facts(function: Any) -> Iterator[str]:
    hints = get_type_hints(function)
    yield f"{'async ' * inspect.iscoroutinefunction(function)}returns {show(hints.get('return', Any))}"
    for position, (name, parameter) in enumerate(inspect.signature(function).parameters.items()):
        hint = hints.get(name, Any)
        if name == "self":
            continue
        if parameter.kind is parameter.VAR_POSITIONAL:
            yield f"*: {show(hint)}"
        elif get_origin(hint) is Unpack:
            options = get_args(hint)[0]
            for option, accepted in get_type_hints(options).items():
                yield from (f"{option}: {member}" for member in abbreviated(accepted))
            yield from (f"needs {option}" for option in sorted(options.__required_keys__))
        else:
            if parameter.kind is not parameter.KEYWORD_ONLY:
                yield f"{name} at {position}{' only' * (parameter.kind is parameter.POSITIONAL_ONLY)}"
            yield from (f"{name}: {member}" for member in abbreviated(hint))
            if parameter.default is not parameter.empty:
                constants = (constant for constant in quorate.__all__ if vars(quorate)[constant] is parameter.default)
                yield f"{name} = {next(constants, repr(parameter.default))}"
            elif parameter.kind is not parameter.VAR_KEYWORD:
                yield f"needs {name}"


def class_items(name: str, kind: Any) -> Iterator[tuple[str, list[str]]]:
    bases = [base.__name__ for base in kind.__mro__[1:-1] if not base.__module__.startswith("quorate.")]
    exported = [base.__name__ for base in kind.__mro__[1:] if base.__name__ in quorate.__all__]
    facts = ["class", *(f"is {base}" for base in exported + bases if base not in ("Generic", "ReprEnum"))]
    variables: tuple[TypeVar, ...] = getattr(kind, "__parameters__", ())
    facts += [f"generic in {', '.join(map(repr, variables))}"] if variables else []
    if issubclass(kind, enum.Enum):
        yield name, facts + [f"{member} = {value.value}" for member, value in kind.__members__.items()]
        return
    if dataclasses.is_dataclass(kind):
        facts += ["dataclass", *["hashable"] * (kind.__hash__ is not None)]
    facts += [f".{field}: {show(hint)}" for field, hint in get_type_hints(kind).items() if field[0] != "_"]
    yield name, facts
    is_constructed = not {name, *exported}.intersection(NOT_CONSTRUCTED)
    for member, value in inspect.getmembers(kind):
        if member[0] == "_" and member not in PROTOCOLS and not (member == "__init__" and is_constructed):
            continue
        if isinstance(value, property) and value.fget:
            yield f"{name}.{member}", ["property", *function_facts(value.fget)]
        elif inspect.isfunction(value):
            for index, overload in enumerate(typing.get_overloads(value) or [value]):
                yield f"{name}.{member}" + f"#{index + 1}" * (index > 0), list(function_facts(overload))
            if typing.get_overloads(value):
                yield f"{name}.{member}#implementation", list(function_facts(value))


def describe() -> Record:
    record: Record = {}
    for name in sorted(quorate.__all__):
        value = getattr(quorate, name)
        if inspect.isclass(value):
            record.update(class_items(name, value))
        elif inspect.isfunction(value):
            record[name] = list(function_facts(value))
        else:
            record[name] = sorted(members(value)) if get_origin(value) else [f"instance of {type(value).__name__}"]
    return record


def breaks(path: str, current: Record) -> Iterator[str]:
    for line in Path(path).read_text().splitlines():
        item, *facts = line.split("; ")
        if item not in current:
            yield f"{path}: {item} is missing"
            continue
        for fact in sorted(set(facts) ^ set(current[item])):
            if (fact in facts) != fact.startswith("needs "):
                yield f"{path}: {item} {'lost' if fact in facts else 'now'} `{fact}`"


if __name__ == "__main__":
    api = describe()
    if not sys.argv[1:]:
        print("\n".join("; ".join([item, *facts]) for item, facts in api.items()))
    sys.exit("\n".join(problem for path in sys.argv[1:] for problem in breaks(path, api)) or None)
