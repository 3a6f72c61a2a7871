//! Links between the documents point to existing files, folders and headings of the repository.

use std::collections::{BTreeMap, BTreeSet};

use crate::source::SourceFile;

/// Returns the broken links.
pub(crate) fn check_links(files: &[SourceFile]) -> Vec<String> {
    let pages = files.iter().filter(|file| file.path.ends_with(".md"));
    let anchors: BTreeMap<&str, BTreeSet<String>> = pages
        .clone()
        .map(|page| (page.path.as_str(), anchors(&page.text)))
        .collect();
    let mut known: BTreeSet<&str> = BTreeSet::new();
    for file in files {
        // Include the folders that contain the file.
        let ends = file.path.match_indices('/').map(|(end, _)| end);
        known.extend(ends.map(|end| &file.path[..end]));
        known.insert(&file.path);
    }
    let mut problems = Vec::new();
    for page in pages {
        for link in prose(&page.text).flat_map(links) {
            let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = target(&page.path, path);
            let has_anchor = || {
                let anchors = anchors.get(target.as_str());
                anchors.is_none_or(|anchors| anchors.contains(anchor))
            };
            if !known.contains(target.as_str()) || !anchor.is_empty() && !has_anchor() {
                problems.push(format!("{}: the link to {link} leads nowhere", page.path));
            }
        }
    }
    problems
}

/// Returns the missing pages and headings that code, alerts and scripts name by their full path.
pub(crate) fn check_references(files: &[SourceFile]) -> Vec<String> {
    let mut problems = Vec::new();
    // The tests of these rules name missing pages on purpose.
    let sources = files
        .iter()
        .filter(|file| !file.path.ends_with(".md") && !file.path.starts_with("tests/tidy"));
    for source in sources {
        for (path, anchor) in references(&source.text) {
            match files.iter().find(|file| file.path == path) {
                None => problems.push(format!("{}: {path} does not exist", source.path)),
                Some(page) if anchor.is_empty() || anchors(&page.text).contains(anchor) => {}
                Some(_) => problems.push(format!("{}: {path} has no #{anchor}", source.path)),
            }
        }
    }
    problems
}

/// Returns the path and the anchor of each page that a text names.
fn references(text: &str) -> impl Iterator<Item = (&str, &str)> {
    const FOLDERS: [&str; 4] = ["broker/", "charts/", "operator/", "tests/"];
    text.split(|char: char| !char.is_ascii_alphanumeric() && !"_-./#".contains(char))
        .filter(|word| FOLDERS.iter().any(|folder| word.starts_with(folder)))
        .map(|word| word.trim_end_matches('.'))
        .map(|word| word.split_once('#').unwrap_or((word, "")))
        .filter(|(path, _)| path.ends_with(".md"))
}

/// Returns the lines outside of code blocks.
fn prose(text: &str) -> impl Iterator<Item = &str> {
    let mut is_code = false;
    text.lines().filter(move |line| {
        let is_fence = line.trim_start().starts_with("```");
        is_code ^= is_fence;
        !is_code && !is_fence
    })
}

/// Returns the links in a line to files of the repository.
fn links(line: &str) -> impl Iterator<Item = &str> {
    let ends = line.split("](").skip(1);
    let links = ends.filter_map(|end| Some(end.split_once(')')?.0));
    links.filter(|link| !link.starts_with("http") && !link.contains(' '))
}

/// Returns the path of a link, relative to the top of the repository.
fn target(page: &str, link: &str) -> String {
    if link.is_empty() {
        return page.to_owned();
    }
    let mut parts: Vec<&str> = page.split('/').collect();
    parts.pop();
    for part in link.split('/') {
        match part {
            "." | "" => {}
            ".." => {
                parts.pop();
            }
            part => parts.push(part),
        }
    }
    parts.join("/")
}

/// Returns the anchors of the headings: letters, digits and hyphens, in lower case.
fn anchors(text: &str) -> BTreeSet<String> {
    let headings = prose(text).filter(|line| line.starts_with('#'));
    let anchor = |line: &str| {
        let words = line.trim_start_matches('#').trim().to_lowercase();
        let kept = words.chars().filter_map(|char| match char {
            ' ' => Some('-'),
            char => (char.is_alphanumeric() || "-_".contains(char)).then_some(char),
        });
        kept.collect()
    };
    headings.map(anchor).collect()
}

#[test]
fn a_link_that_leads_nowhere_is_found() {
    let other = SourceFile::planted("docs/b.md", "# B\n## What it's `for`\n```sh\n# none\n```\n");
    let problems = |text| {
        let page = SourceFile::planted("docs/more/a.md", text);
        check_links(&[page, other.clone()]).len()
    };
    for good in [
        "[b](../b.md), [its end](../b.md#what-its-for), [docs](..)\n",
        "# Here\n[top](#here) [web](https://example.com/x) `](` \n",
        "```\n[code](c.md)\n```\n",
    ] {
        assert_eq!(problems(good), 0, "{good}");
    }
    for bad in ["[b](b.md)\n", "[b](../b.md#none)\n", "[top](#here)\n"] {
        assert_eq!(problems(bad), 1, "{bad}");
    }
}

#[test]
fn a_reference_to_a_missing_page_or_heading_is_found() {
    let page = SourceFile::planted("broker/docs/a.md", "# A\n## No leader\n");
    for (text, expected) in [
        ("runbook: broker/docs/a.md#no-leader", 0),
        ("See broker/docs/a.md.", 0),
        ("runbook: broker/docs/a.md#no-quorum", 1),
        ("See broker/docs/b.md.", 1),
    ] {
        let source = SourceFile::planted("charts/alerts.yaml", text);
        assert_eq!(
            check_references(&[page.clone(), source]).len(),
            expected,
            "{text}"
        );
    }
}
