#!/usr/bin/env python3
"""Generates a Rust module that compiles only while a release's public API keeps its shape.

Run it once per release, in a checkout of that release (written for the rustdoc of Rust 1.95):

    RUSTC_BOOTSTRAP=quorate cargo rustdoc --release --lib -- \
        -Z unstable-options --output-format json --document-hidden-items
    generate_api.py target/doc/quorate.json api_0_1_0.rs > api_0_2_0.rs

The module imports every path, calls every function, destructures every struct, matches every enum exhaustively,
implements every trait and requires every trait implementation, including Send, Sync and Unpin of non-generic types.
Further arguments name the modules of earlier releases, whose checks are not repeated.
"""

import json
import sys
from pathlib import Path

with open(sys.argv[1], encoding="utf-8") as file:
    CRATE = json.load(file)

# rustdoc reports where a foreign item is defined, which is often a private module. These prefixes are public.
PUBLIC_MODULES = """
    std::sync::atomic tokio::sync::watch tokio::sync::oneshot tokio::sync::mpsc tokio::sync::futures tokio::sync
    tokio::net tokio::io tokio::task tokio::runtime tokio::time tokio_util::sync tokio_util::task axum::response
    axum::body rand::rngs serde::de prometheus_client::metrics::counter prometheus_client::metrics::gauge
    prometheus_client::metrics::family prometheus_client::metrics::histogram prometheus_client::metrics::info
    prometheus_client::registry prometheus_client::encoding prometheus_client::metrics prometheus_client::collector
    axum::serve prost::encoding
""".split()
FACADES = {
    "core": "std",
    "alloc": "std",
    "serde_core": "serde",
    "axum_core": "axum",
    "clap_builder": "clap",
    "rand_core": "rand",
    "futures_core": "futures_util",
}
STATIC = "'static"
# Async functions whose futures were not Send when released.
NOT_SEND = ("Client>::commit_layout", "Client>::operation")
IGNORED_TRAITS = {"Freeze", "UnsafeUnpin", "StructuralPartialEq", "TrivialClone", "UnwindSafe", "RefUnwindSafe", "Drop"}


def item(item_id):
    return CRATE["index"].get(str(item_id))


def tagged(value):
    """Splits a serialised Rust enum into its variant name and payload."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


def exports(module, prefix):
    """Yields the path and id of every item reachable from a module."""
    for member in map(item, module["inner"]["module"]["items"]):
        name, item_id = member["name"], member["id"]
        if use := member["inner"].get("use"):
            if use["is_glob"]:
                yield from exports(item(use["id"]), prefix)
                continue
            name, item_id = use["name"], use["id"]
        yield f"{prefix}::{name}", item_id
        if item(item_id) and "module" in item(item_id)["inner"]:
            yield from exports(item(item_id), f"{prefix}::{name}")


EXPORTS = sorted(exports(item(CRATE["root"]), "q"))
PATHS = {item_id: path for path, item_id in reversed(EXPORTS)}


def public_path(item_id):
    if item_id in PATHS:
        return PATHS[item_id]
    crate, *modules, name = CRATE["paths"][str(item_id)]["path"]
    crate = FACADES.get(crate, crate)
    defined = "::".join([crate, *modules, ""])
    default = f"std::{modules[0]}" if crate == "std" else crate
    return next((module for module in PUBLIC_MODULES if defined.startswith(module + "::")), default) + "::" + name


def angled(parts):
    return f"<{', '.join(parts)}>" if parts else ""


def tupled(parts):
    return "(" + "".join(part + "," for part in parts) + ")"


class Printer:
    """Prints types as source code, with substitutes for `Self` and for elided lifetimes."""

    def __init__(self, self_type="Self", elided="'_"):
        self.self_type, self.elided = self_type, elided

    def lifetime(self, name):
        return self.elided if name in (None, "'_") else name

    def path(self, path):
        name = public_path(path["id"])
        if not path["args"]:
            return name
        kind, args = tagged(path["args"])
        if kind == "parenthesized":
            return name + Printer(self.self_type).callable(args["inputs"], args["output"])
        printers = {"lifetime": self.lifetime, "type": self.type, "const": lambda const: const["expr"]}
        parts = [printers[kind](arg) for kind, arg in map(tagged, args["args"])]
        parts += [f"{c['name']} = {self.type(c['binding']['equality']['type'])}" for c in args["constraints"]]
        return name + angled(parts)

    def callable(self, inputs, output):
        return f"({', '.join(map(self.type, inputs))}){self.returns(output)}"

    def returns(self, output):
        return f" -> {self.type(output)}" if output else ""

    def bounds(self, bounds):
        parts = []
        for kind, bound in map(tagged, bounds):
            if kind == "trait_bound":
                binder = angled([param["name"] for param in bound["generic_params"]])
                maybe = "?" if bound["modifier"] == "maybe" else ""
                parts.append((binder and f"for{binder} ") + maybe + self.path(bound["trait"]))
            elif kind == "outlives":
                parts.append(self.lifetime(bound))
            else:
                parts.append(f"use<{', '.join(self.lifetime(tagged(captured)[1]) for captured in bound)}>")
        return " + ".join(parts)

    def type(self, value):
        kind, t = tagged(value)
        match kind:
            case "resolved_path":
                return self.path(t)
            case "generic" | "primitive":
                return {"Self": self.self_type, "never": "!"}.get(t, t)
            case "tuple":
                return tupled(map(self.type, t))
            case "slice":
                return f"[{self.type(t)}]"
            case "array":
                return f"[{self.type(t['type'])}; {t['len']}]"
            case "borrowed_ref":
                lifetime = f"{self.lifetime(t['lifetime'])} ".removeprefix("'_ ")
                return f"&{lifetime}{'mut ' * t['is_mutable']}{self.type(t['type'])}"
            case "impl_trait":
                return f"(impl {self.bounds(t)})"
            case "dyn_trait":
                parts = [self.path(bound["trait"]) for bound in t["traits"]]
                return f"(dyn {' + '.join(parts + ([self.lifetime(t['lifetime'])] if t['lifetime'] else []))})"
            case "function_pointer":
                return "fn" + Printer(self.self_type).callable([i for _, i in t["sig"]["inputs"]], t["sig"]["output"])
            case "qualified_path":
                return f"{self.type(t['self_type'])}::{t['name']}"
        raise NotImplementedError(kind)

    def generics(self, *scopes, extra=()):
        """Returns the parameter list and the where clause that combine the scopes."""
        params, predicates = list(extra), []
        for scope in scopes:
            for name, kind, param in declared(scope):
                params.append(f"const {name}: {self.type(param['type'])}" if kind == "const" else name)
                if param.get("bounds"):
                    predicates.append(f"{name}: {self.bounds(param['bounds'])}")
            for _, predicate in map(tagged, scope["where_predicates"]):
                predicates.append(f"{self.type(predicate['type'])}: {self.bounds(predicate['bounds'])}")
        params.sort(key=lambda param: not param.startswith("'"))
        return angled(params), " where " + ", ".join(predicates) if predicates else ""


def declared(generics):
    """Lists generic parameters, except those that stand for `impl Trait` arguments."""
    params = [(param["name"], *tagged(param["kind"])) for param in generics["params"]]
    return [param for param in params if not param[2].get("is_synthetic")]


def names(generics):
    return [name for name, _, _ in declared(generics)]


def check_function(path, function, self_type="Self", scopes=(), extra=()):
    inputs, header = function["sig"]["inputs"], function["header"]
    printer = returned = Printer(self_type)
    types = [printer.type(t) for _, t in inputs]
    if inputs and inputs[0][0] == "self" and (receiver := inputs[0][1].get("borrowed_ref")):
        returned = Printer(self_type, receiver["lifetime"] or "'this")
        types[0] = returned.type(inputs[0][1])
        extra = [*extra, "'this"]
    params, where = printer.generics(*scopes, function["generics"], extra=extra)
    explicit = angled([name for name in names(function["generics"]) if not name.startswith("'")])
    call = f"{path}{explicit and '::' + explicit}({', '.join(f'a{i}' for i in range(len(types)))})"
    if header["is_async"]:
        generic = any(map(names, scopes)) or where or any("impl " in t or "dyn " in t for t in types)
        call = f"{call}.await" if generic or path.endswith(NOT_SEND) else f"send({call}).await"
    arguments = ", ".join(f"a{i}: {t}" for i, t in enumerate(types))
    qualifiers = "const " * header["is_const"] + "async " * header["is_async"]
    return f"{qualifiers}fn f{params}({arguments}){returned.returns(function['sig']['output'])}{where} {{ {call} }}"


def match_arm(path, definition, printer):
    kind, body = tagged(tagged(definition["inner"])[1]["kind"])
    if body is None:
        return f"&{path}{' { .. }' * ('non_exhaustive' in definition['attrs'])} => {{}}"
    ids = body if kind == "tuple" else body["fields"]
    fields = [item(field) for field in ids if field is not None]
    rest = [".."] * ("non_exhaustive" in definition["attrs"] or (kind != "tuple" and body["has_stripped_fields"]))
    patterns = [f"{field['name']}: f{i}" for i, field in enumerate(fields)] + (rest or [".."] * (None in ids))
    values = tupled(f"f{i}" for i in range(len(fields)))
    types = tupled("&" + printer.type(field["inner"]["struct_field"]) for field in fields)
    return f"{path} {{ {', '.join(patterns)} }} => {{ let v = {values}; let _: {types} = v; }}"


def check_impls(impl_ids):
    concrete = {}
    for impl in (item(impl_id)["inner"]["impl"] for impl_id in impl_ids):
        if impl["blanket_impl"] or impl["is_negative"]:
            continue
        self_type = Printer().type(impl["for"])
        if not impl["trait"]:
            for member in map(item, impl["items"]):
                kind, inner = tagged(member["inner"])
                path = f"<{self_type}>::{member['name']}"
                if kind == "function":
                    yield check_function(path, inner, self_type, [impl["generics"]])
                else:
                    params, where = Printer().generics(impl["generics"])
                    yield f"fn f{params}() -> {Printer(self_type, STATIC).type(inner['type'])}{where} {{ {path} }}"
        elif impl["trait"]["path"].split("::")[-1] not in IGNORED_TRAITS:
            printer = Printer(self_type, STATIC)
            trait, self_type = printer.path(impl["trait"]), printer.type(impl["for"])
            params, where = printer.generics(impl["generics"])
            if params and impl["is_synthetic"]:
                continue  # rustdoc omits the type's own bounds from these.
            if params:
                yield f"fn f{params}(x: {self_type}) -> impl {trait}{where} {{ x }}"
            else:
                concrete.setdefault(self_type, []).append(trait)
    for self_type, traits in concrete.items():
        yield f"fn f() where {self_type}: {' + '.join(traits)} {{}}"


def check_trait(path, trait):
    printer, required = Printer(), []
    for member in map(item, trait["items"]):
        (kind, inner), name = tagged(member["inner"]), member["name"]
        if kind == "function":
            yield check_function(f"<This as {path}>::{name}", inner, "This", extra=[f"This: {path}"])
            if not inner["has_body"]:
                params, where = printer.generics(inner["generics"])
                arguments = ", ".join(f"{arg}: {printer.type(t)}" for arg, t in inner["sig"]["inputs"])
                returns = printer.returns(inner["sig"]["output"])
                body = "async { loop {} }" if returns.startswith(" -> (impl std::future") else "loop {}"
                required.append(f"fn {name}{params}({arguments}){returns}{where} {{ {body} }}")
        elif kind == "assoc_type":
            required.append(f"type {name} = Inner::{name};")
        else:
            required.append(f"const {name}: {printer.type(inner['type'])} = panic!();")
    header = f"impl<Inner: {path}> {path} for Outer<Inner> where Self: {printer.bounds(trait['bounds'])}"
    if trait["items"]:  # A trait without items is an alias with a blanket implementation.
        yield f"struct Outer<Inner>(Inner); {header} {{ {' '.join(required)} }}"
    if trait["is_dyn_compatible"] and not any(member.startswith("type ") for member in required):
        yield f"fn f(_: &dyn {path}) {{}}"
    yield from check_impls(trait["implementations"])


def check_item(path, definition):
    kind, inner = tagged(definition["inner"])
    if kind == "function":
        yield check_function(path, inner)
    elif kind in ("constant", "static"):
        yield f"static C: {Printer().type(inner['type'])} = {path};"
    elif kind == "trait":
        yield from check_trait(path, inner)
    elif kind != "module":
        self_type = path + angled(names(inner["generics"]))
        printer = Printer(self_type)
        params, where = printer.generics(inner["generics"])
        if kind == "type_alias":
            yield f"fn f{params}(x: &{self_type}){where} {{ let _: &{printer.type(inner['type'])} = x; }}"
            return
        if kind == "struct":
            arms = [match_arm(path, definition, printer)]
        else:
            arms = [match_arm(f"{path}::{v['name']}", v, printer) for v in map(item, inner["variants"])]
            arms += ["_ => {}"] * ("non_exhaustive" in definition["attrs"])
        yield f"fn f{params}(x: &{self_type}){where} {{ match x {{ {' '.join(arms)} }} }}"
        yield from check_impls(inner["impls"])


def checks():
    for path, item_id in EXPORTS:
        yield f"use {path} as _;"
        if PATHS[item_id] == path and item(item_id):
            for check in check_item(path, item(item_id)):
                yield f"const _: () = {{ {check} }};"


def main():
    earlier = {line for module in sys.argv[2:] for line in Path(module).read_text(encoding="utf-8").splitlines()}
    print("// @generated by generate_api.py. Do not edit: a compile error here means that a released item has changed.")
    print("#![allow(warnings, clippy::all, clippy::large_futures)]")
    print("use quorate as q;")
    print("fn send<T: Send>(future: T) -> T { future }")
    for check in checks():
        if check not in earlier:
            print(check)


if __name__ == "__main__":
    main()
