//! Copies of linked files, and the faults that fail the build of the site.

use tempfile::TempDir;

use super::*;

fn folder_with(files: &[(&str, &str)]) -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    for (file, text) in files {
        let path = folder.path().join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    folder
}

#[test]
fn a_link_that_leaves_the_manual_leads_to_a_copy() {
    let root = folder_with(&[
        ("README.md", ""),
        ("docs/SUMMARY.md", "- [A](in/a.md)\n"),
        ("docs/in/a.md", "[b](../../crates/b/README.md#top)"),
        ("crates/b/README.md", "[a](../../docs/in/a.md) [c](c.rs)"),
        ("crates/b/c.rs", "fn main() {}\n"),
    ]);
    let book = folder_with(&[]);
    source::write(root.path(), book.path(), Tables::default()).unwrap();
    for (file, expected) in [
        ("in/a.md", "[b](../repository/crates/b/README.md#top)"),
        ("repository/crates/b/README.md", "[a](../../../in/a.md)"),
        ("repository/crates/b/c.rs.md", "rust\nfn main() {}"),
        ("SUMMARY.md", "[b/c.rs](repository/crates/b/c.rs.md)"),
    ] {
        let text = fs::read_to_string(book.path().join(file)).unwrap();
        assert!(text.contains(expected), "{file}: {text}");
    }
}

#[test]
fn a_page_that_the_summary_lacks_is_refused() {
    let root = folder_with(&[("README.md", ""), ("docs/SUMMARY.md", ""), ("docs/a.md", "")]);
    let error = source::write(root.path(), folder_with(&[]).path(), Tables::default()).unwrap_err();
    assert_eq!(error.to_string(), "docs/a.md is missing in docs/SUMMARY.md");
}

#[test]
fn each_generated_table_replaces_exactly_one_marker() {
    for (page, expected) in [
        ("a\n<!-- table: t -->\nb\n", Some("a\n| T |\nb\n")),
        ("no marker\n", None),
        ("<!-- table: t -->\n<!-- table: t -->\n", None),
        ("<!-- table: t -->\n<!-- table: other -->\n", None),
    ] {
        let root = folder_with(&[
            ("README.md", ""),
            ("docs/SUMMARY.md", "- [A](a.md)\n"),
            ("docs/a.md", page),
        ]);
        let book = folder_with(&[]);
        let tables = Tables([("t".to_owned(), "| T |\n".to_owned())].into());
        let written = source::write(root.path(), book.path(), tables).ok();
        let text = written.map(|()| fs::read_to_string(book.path().join("a.md")).unwrap());
        assert_eq!(text.as_deref(), expected, "{page}");
    }
}

#[test]
fn a_missing_file_or_anchor_is_a_broken_link() {
    for (html, is_broken) in [
        (r#"<a href="../b.html#here">"#, false),
        (r#"<a href="https://example.org/none">"#, false),
        (r#"<code>&lt;a href="none.html"&gt;</code>"#, false),
        (r#"<a href="../b.html#none">"#, true),
        (r##"<a href="#here">"##, true),
        (r#"<a href="../../b.html">"#, true),
        (r#"<img src="none.svg">"#, true),
    ] {
        let site = folder_with(&[("in/a.html", html), ("b.html", r#"<h1 id="here">"#)]);
        let broken = html::broken_links(site.path()).unwrap();
        assert_eq!(!broken.is_empty(), is_broken, "{html}");
    }
}
