"""The crates that programs are linked with: their bill of materials and their licence notices."""

import json
import re
import subprocess
from collections import defaultdict
from pathlib import Path
from urllib.parse import quote

TOP = Path(__file__).resolve().parent.parent
LICENCE_FILE = re.compile(r"(?i)(licen[cs]e|copying|copyright|notice|unlicense)")
NO_FILE = "(These are published without a licence file. The standard texts apply.)"
PREAMBLE = """Evergate is linked with the standard library of Rust (MIT OR Apache-2.0), and with the
following libraries. Each text is preceded by the libraries that come with it.
"""


def cargo(*arguments):
    command = ["cargo", *arguments, f"--manifest-path={TOP}/Cargo.toml", "--locked"]
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout


def linked(programs, target):
    """Name, version, whether it is ours, and licence of each crate. Macros and the dependencies of
    build scripts and tests are not linked."""
    options = [f"--package={program}" for program in programs]
    options += [f"--target={target}"] * bool(target)
    tree = cargo(
        "tree", "--edges=normal,no-proc-macro", "--prefix=none", "--format={p}|{l}|", *options
    )
    found = re.findall(r"(?m)^(\S+) v([^ |]+)(.*?)\|(.*)\|", tree)
    return sorted(
        {
            (name, version, source.startswith(" (/"), licence.replace("/", " OR "))
            for name, version, source, licence in found
        }
    )


def components(programs, target=None):
    """The crates as components of CycloneDX."""
    found = []
    for name, version, is_ours, licence in linked(programs, target):
        component = {"type": "library", "name": name, "version": version}
        # A package URL means the crate of crates.io, which one of ours may have replaced.
        if not is_ours:
            component["purl"] = f"pkg:cargo/{name}@{quote(version)}"
        if licence:
            component["licenses"] = [{"expression": licence}]
        found.append(component)
    return found


def document(subject, parts):
    """A bill of materials in CycloneDX."""
    return {
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": {"component": subject},
        "components": parts,
    }


def notices(programs, target=None):
    """The licence files of the crates of others, each distinct text once."""
    platform = f"--filter-platform={target or 'host-tuple'}"
    packages = json.loads(cargo("metadata", "--format-version=1", platform))["packages"]
    directories = {(p["name"], p["version"]): Path(p["manifest_path"]).parent for p in packages}
    users = defaultdict(list)
    for name, version, is_ours, licence in linked(programs, target):
        if is_ours:
            continue
        # A crate with sources in C has their licence in a directory below.
        directory = directories[name, version]
        files = sorted([*directory.glob("*"), *directory.glob("*/*")])
        files = [f for f in files if LICENCE_FILE.match(f.name) and f.suffix != ".rs"]
        texts = {f.read_text(errors="replace").strip() for f in files if f.is_file()}
        for text in sorted(texts) or [NO_FILE]:
            users[text].append(f"{name} {version} ({licence})\n")
    sections = [f"\n{'=' * 80}\n{''.join(names)}\n{text}\n" for text, names in users.items()]
    return PREAMBLE + "".join(sections)
