"""MkDocs hooks that render the pages as GitHub does, and check the built manual.

Python-Markdown, which MkDocs uses, does not follow CommonMark. It misreads named code blocks and
the blocks inside numbered lists, so markdown-it renders the pages instead. The checks are here
because Debian 12's MkDocs checks neither anchors nor the navigation. A warning fails the build.
"""
import collections
import html.parser
import json
import logging
import pathlib
import re
import shutil
import urllib.parse

import markdown_it
import pygments
import pygments.formatters
import pygments.lexers
import pygments.util
import yaml

LOG = logging.getLogger("mkdocs.hooks")
# These pages are for contributors, so the navigation and the search leave them out.
INTERNALS = "internals/"
# Such a page only forwards the links that earlier releases print, and is not in the navigation.
MOVED = "# Moved\n"
# The first page that quotes an error text is its remedy.
ERROR_PAGES = ("runbooks/*.md", "reference/messages.md", "how-to/trace-name.md")
FINDINGS_PAGE = "reference/doctor.md"
ALERT_RULES = "how-to/alerts.yml"
FINDING = re.compile(r"^### `(.+)`\n\n.*?(?:Runbook: \[[\w-]+\]\(\.\./(\S+)\)\.)?$", re.M)
# On those pages, code that is an error of DNS, or several plain words that are no command.
ERROR_TEXT = re.compile(
    r"NXDOMAIN|SERVFAIL|(?!proconsul |patronictl |systemctl )\w[\w',-]*( \w[\w',-]*)+"
)
# The theme's copyright file names the Apache license of its icons, but does not include it.
NOTICES = ("/usr/share/doc/mkdocs-material/copyright", "/usr/share/common-licenses/Apache-2.0")


def render_code(_renderer, tokens, index, _options, _env):
    """Highlights a block. A name after the language is only for the tests, and is not shown."""
    token = tokens[index]
    try:
        lexer = pygments.lexers.get_lexer_by_name(token.info.partition(" ")[0])
    except pygments.util.ClassNotFound:
        lexer = pygments.lexers.TextLexer()
    formatter = pygments.formatters.HtmlFormatter(wrapcode=True)
    return pygments.highlight(token.content, lexer, formatter)


def render_link(renderer, tokens, index, options, env):
    url = urllib.parse.urlsplit(tokens[index].attrs["href"])
    if not url.netloc and url.path.endswith(".md"):
        path = url.path.replace("README.md", "index.md").removesuffix(".md") + ".html"
        tokens[index].attrs["href"] = url._replace(path=path).geturl()
    return renderer.renderToken(tokens, index, options, env)


PARSER = markdown_it.MarkdownIt("commonmark").enable("table")
PARSER.add_render_rule("fence", render_code)
PARSER.add_render_rule("code_block", render_code)
PARSER.add_render_rule("link_open", render_link)


def on_nav(nav, files, **_):
    listed = {page.file.src_uri for page in nav.pages}
    for file in files.documentation_pages():
        moved = pathlib.Path(file.abs_src_path).read_text(encoding="utf-8").startswith(MOVED)
        if file.src_uri not in listed and not file.src_uri.startswith(INTERNALS) and not moved:
            LOG.warning("%s is missing from the navigation; add it to mkdocs.yml", file.src_uri)


def parse(markdown):
    """Returns the tokens of a page. Each heading has the anchor that GitHub gives it."""
    tokens, seen = PARSER.parse(markdown), collections.Counter()
    for token, title in zip(tokens, tokens[1:]):
        if token.type == "heading_open":
            text = "".join(child.content for child in title.children)
            anchor = re.sub(r"[^\w -]", "", text.lower()).replace(" ", "-")
            token.attrs["id"] = f"{anchor}-{seen[anchor]}" if seen[anchor] else anchor
            seen[anchor] += 1
    return tokens


def on_page_markdown(markdown, page, **_):
    """Parses a page. Returns only its headings, from which MkDocs builds the table of contents."""
    page.tokens = parse(markdown)
    return "\n".join(
        "%s %s {#%s}" % (token.markup, title.content, token.attrs["id"])
        for token, title in zip(page.tokens, page.tokens[1:])
        if token.type == "heading_open"
    )


def on_page_content(_headings, page, **_):
    content = PARSER.renderer.render(page.tokens, PARSER.options, {})
    return re.sub(r"<code>(?=-[\w-]+</code>)", '<code class="option">', content)


class BuiltPage(html.parser.HTMLParser):
    """The anchors of an HTML file, and its references as pairs of a tag and an address."""

    def __init__(self, path):
        super().__init__()
        self.anchors, self.references = {""}, set()
        self.feed(path.read_text(encoding="utf-8"))

    def handle_starttag(self, tag, attrs):
        for name, value in attrs:
            if name == "id":
                self.anchors.add(value)
            elif name in ("href", "src"):
                self.references.add((tag, value))


def check_links(root):
    pages = {path: BuiltPage(path) for path in sorted(root.rglob("*.html"))}
    for path, page in pages.items():
        name = path.relative_to(root)
        for tag, address in sorted(page.references):
            url = urllib.parse.urlsplit(urllib.parse.unquote(address))
            target = (path.parent / (url.path or path.name)).resolve()
            if url.scheme or url.netloc:
                if tag != "a":
                    LOG.warning("%s loads %s from the network", name, address)
            elif not target.is_relative_to(root) or not target.is_file():
                LOG.warning("%s links to %s, which is not in the manual", name, address)
            elif target in pages and url.fragment not in pages[target].anchors:
                LOG.warning("%s links to %s, but there is no such heading", name, address)


def error_texts(path):
    """Yields each error text on a page, with the anchor of its section."""
    anchor = None
    for token in parse(path.read_text(encoding="utf-8")):
        if token.type == "heading_open" and token.tag != "h1":
            anchor = token.attrs["id"]
        for child in token.children or []:
            if anchor and child.type == "code_inline" and ERROR_TEXT.fullmatch(child.content):
                yield child.content, anchor


def find_remedies(docs):
    """Returns {name: address of its remedy} for all error texts, findings and alerts."""
    remedies = {}
    for pattern in ERROR_PAGES:
        for path in sorted(docs.glob(pattern)):
            for text, anchor in error_texts(path):
                remedies.setdefault(text, f"{path.relative_to(docs)}#{anchor}")
    for code, runbook in FINDING.findall((docs / FINDINGS_PAGE).read_text(encoding="utf-8")):
        remedies[code] = runbook or f"{FINDINGS_PAGE}#{code}"
    for group in yaml.safe_load((docs / ALERT_RULES).read_bytes())["groups"]:
        for rule in group["rules"]:
            remedies[rule["alert"]] = rule["annotations"]["page"].removeprefix("docs/")
    # The search finds sections, so a whole runbook is represented by its first one.
    remedies = {name: re.sub(r"\.md$", ".md#symptom", page) for name, page in remedies.items()}
    return {name: address.replace(".md", ".html") for name, address in remedies.items()}


def improve_search(root, remedies):
    """Removes the internals from the index, and adds ranking.js to the theme's search worker."""
    index_file = root / "search/search_index.json"
    index = json.loads(index_file.read_bytes())
    index["docs"] = [one for one in index["docs"] if not one["location"].startswith(INTERNALS)]
    # The ranking only sorts what the theme finds, so each remedy must contain its names.
    for entry in index["docs"]:
        for name, address in remedies.items():
            if address == entry["location"] and name not in entry["text"]:
                entry["text"] += " " + name
    index_file.write_text(json.dumps(index), encoding="utf-8")
    (worker,) = root.glob("assets/javascripts/workers/search.*.js")
    names = b"const REMEDIES = %s;\n" % json.dumps(remedies).encode()
    ranking = pathlib.Path(__file__).with_name("ranking.js").read_bytes()
    worker.write_bytes(names + ranking + worker.read_bytes())


def on_post_build(config):
    root = pathlib.Path(config["site_dir"]).resolve()
    # These files serve other languages, public web sites and the theme's developers.
    shutil.rmtree(root / "assets/javascripts/lunr")
    for path in [root / "404.html", *root.glob("sitemap.*"), *root.rglob("*.map")]:
        path.unlink()
    notices = [pathlib.Path(path).read_bytes() for path in NOTICES]
    (root / "notices.txt").write_bytes(b"\n".join(notices))
    docs = pathlib.Path(config["docs_dir"])
    if (docs / FINDINGS_PAGE).exists():
        improve_search(root, find_remedies(docs))
    check_links(root)
