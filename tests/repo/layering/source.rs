//! Finds the paths that Rust files use. It ignores comments and strings, and follows `use` trees, `super::` and fully
//! qualified paths, also inside macros.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use proc_macro2::{Delimiter, Ident, TokenStream, TokenTree};
use syn::punctuated::Punctuated;
use syn::visit::{self, Visit};
use syn::{Meta, Token, UseTree};

use crate::{files, read};

/// A path and its location, with `super`, `self` and `quorate` resolved to `crate::..`.
pub(super) struct PathUse {
    pub(super) path: Vec<String>,
    pub(super) line: usize,
    pub(super) test: bool,
}

/// The paths and test modules of one file.
#[derive(Default)]
pub(super) struct Scan {
    pub(super) paths: Vec<PathUse>,
    test_modules: Vec<Vec<String>>,
    /// The module being visited.
    module: Vec<String>,
    /// True while the visited code is under `#[cfg(test)]`.
    in_test: bool,
}

impl Scan {
    pub(super) fn of(file: &str, source: &str, whole_file_is_test: bool) -> Self {
        let syntax =
            syn::parse_file(source).unwrap_or_else(|error| panic!("src/{file}:{}: {error}", error.span().start().line));
        let mut scan = Self { module: module_of(file), in_test: whole_file_is_test, ..Self::default() };
        scan.visit_file(&syntax);
        scan
    }

    fn add_path(&mut self, segments: &[Ident]) {
        // `self` alone is a value.
        let Some(last) = segments.last().filter(|_| segments != ["self"]) else { return };
        let path = resolve(segments.iter().map(Ident::to_string).collect(), &self.module);
        self.paths.push(PathUse { path, line: last.span().start().line, test: self.in_test });
    }

    fn add_use_tree(&mut self, prefix: &[Ident], tree: &UseTree) {
        let with = |name: &Ident| [prefix, std::slice::from_ref(name)].concat();
        match tree {
            UseTree::Path(path) => self.add_use_tree(&with(&path.ident), &path.tree),
            UseTree::Name(name) => self.add_path(&with(&name.ident)),
            UseTree::Rename(rename) => self.add_path(&with(&rename.ident)),
            // `*` is not an identifier, so `_` stands for it.
            UseTree::Glob(glob) => self.add_path(&with(&Ident::new("_", glob.star_token.span))),
            UseTree::Group(group) => group.items.iter().for_each(|tree| self.add_use_tree(prefix, tree)),
        }
    }

    /// Adds the paths in the arguments of a macro or attribute, which need not be Rust syntax.
    fn add_tokens(&mut self, prefix: &[Ident], tokens: TokenStream) {
        let mut path = Vec::new();
        let mut colons = 0;
        for token in tokens {
            let continues_path = colons == 2;
            match token {
                TokenTree::Punct(punct) if punct.as_char() == ':' => {
                    colons += 1;
                    continue;
                }
                TokenTree::Punct(punct) if punct.as_char() == '*' && continues_path => {
                    path.push(Ident::new("_", punct.span()))
                }
                TokenTree::Ident(name) if continues_path => path.push(name),
                TokenTree::Ident(name) => self.add_path(&mem::replace(&mut path, [prefix, &[name]].concat())),
                TokenTree::Group(group) if continues_path => self.add_tokens(&mem::take(&mut path), group.stream()),
                TokenTree::Group(group) => {
                    if path != ["pub"] || group.delimiter() != Delimiter::Parenthesis {
                        self.add_tokens(&[], group.stream());
                    }
                    self.add_path(&mem::take(&mut path));
                }
                _ => self.add_path(&mem::take(&mut path)),
            }
            colons = 0;
        }
        self.add_path(&path);
    }
}

/// Ends the effect of a `#[cfg(test)]` with the node that carries it. syn visits a node's attributes first.
macro_rules! attribute_scopes {
    ($($method:ident: $node:ident),*) => {$(
        fn $method(&mut self, node: &syn::$node) {
            let outer = self.in_test;
            visit::$method(self, node);
            self.in_test = outer;
        }
    )*};
}

impl Visit<'_> for Scan {
    attribute_scopes! {
        visit_item: Item, visit_impl_item: ImplItem, visit_trait_item: TraitItem, visit_stmt: Stmt, visit_expr: Expr,
        visit_arm: Arm, visit_field: Field, visit_field_value: FieldValue, visit_field_pat: FieldPat, visit_pat: Pat,
        visit_variant: Variant, visit_fn_arg: FnArg, visit_generic_param: GenericParam
    }

    fn visit_attribute(&mut self, attribute: &syn::Attribute) {
        self.in_test |= attribute.path().is_ident("cfg") && requires_test(&attribute.meta);
        visit::visit_attribute(self, attribute);
    }

    fn visit_item_mod(&mut self, item: &syn::ItemMod) {
        self.module.push(item.ident.to_string());
        visit::visit_item_mod(self, item);
        if self.in_test {
            self.test_modules.push(self.module.clone());
        }
        self.module.pop();
    }

    fn visit_use_tree(&mut self, tree: &UseTree) {
        self.add_use_tree(&[], tree);
    }

    fn visit_path(&mut self, path: &syn::Path) {
        self.add_path(&path.segments.iter().map(|segment| segment.ident.clone()).collect::<Vec<_>>());
        visit::visit_path(self, path);
    }

    fn visit_token_stream(&mut self, tokens: &TokenStream) {
        self.add_tokens(&[], tokens.clone());
    }

    /// Skips the path in a visibility, which imports nothing.
    fn visit_visibility(&mut self, _: &syn::Visibility) {}
}

/// Returns whether a condition holds only in tests. Code under `not(test)` or `any(test, ..)` can be part of a release.
fn requires_test(condition: &Meta) -> bool {
    match condition {
        Meta::List(list) if list.path.is_ident("cfg") || list.path.is_ident("all") => {
            list.parse_args_with(Punctuated::<Meta, Token![,]>::parse_terminated).unwrap().iter().any(requires_test)
        }
        _ => condition.path().is_ident("test"),
    }
}

fn resolve(path: Vec<String>, place: &[String]) -> Vec<String> {
    let first = path.first().map_or("", String::as_str);
    let (mut base, skip) = match first {
        "quorate" => (vec!["crate".to_owned()], 1),
        "self" | "super" => {
            let ups = path.iter().take_while(|s| *s == "super").count();
            let selfs = usize::from(first == "self");
            let keep = place.len().saturating_sub(ups);
            let mut base = vec!["crate".to_owned()];
            base.extend(place[..keep].iter().cloned());
            (base, ups + selfs)
        }
        _ => (Vec::new(), 0),
    };
    base.extend(path.into_iter().skip(skip));
    base
}

/// Returns a file's module path: `quorum/get.rs` -> quorum, get; `kv/mod.rs` -> kv; `lib.rs` and `main.rs` -> empty.
pub(super) fn module_of(file: &str) -> Vec<String> {
    let mut parts: Vec<String> = file.trim_end_matches(".rs").split('/').map(str::to_owned).collect();
    if matches!(parts.last().map(String::as_str), Some("mod" | "lib" | "main")) {
        parts.pop();
    }
    parts
}

pub(super) fn has_prefix<S: AsRef<str>>(path: &[String], prefix: &[S]) -> bool {
    path.len() >= prefix.len() && path.iter().zip(prefix).all(|(a, b)| a == b.as_ref())
}

/// Reads all Rust files in `src/`, keyed by relative path.
pub(super) fn sources() -> BTreeMap<String, String> {
    files("src", ".rs").iter().map(|path| (path.replacen("src/", "", 1), read(path))).collect()
}

/// Returns the files of `#[cfg(test)]` modules and their submodules.
pub(super) fn test_files(sources: &BTreeMap<String, String>) -> BTreeSet<String> {
    let roots: Vec<_> = sources.iter().flat_map(|(file, source)| Scan::of(file, source, false).test_modules).collect();
    sources.keys().filter(|file| roots.iter().any(|root| has_prefix(&module_of(file), root))).cloned().collect()
}
