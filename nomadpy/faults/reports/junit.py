"""Write test results as JUnit XML, which CI systems display."""

import re
from collections import Counter
from collections.abc import Iterable, Sequence
from typing import NamedTuple
from xml.etree import ElementTree

_NOT_XML = re.compile("[\x00-\x08\x0b\x0c\x0e-\x1f\ud800-\udfff\ufffe\uffff]")


class Case(NamedTuple):
    """tag: failure, error, skipped, or "" for a success. lines: its output, which starts with the message."""

    name: str
    tag: str
    lines: Sequence[str]
    seconds: float = 0.0


def junit_document(title: str, cases: Iterable[Case]) -> str:
    """Return one suite. A name that repeats gets a number."""
    root = ElementTree.Element("testsuites")
    suite = ElementTree.SubElement(root, "testsuite", name=title)
    seen = Counter[str]()
    for case in cases:
        seen[case.name] += 1
        name = f"{case.name} ({seen[case.name]})" if seen[case.name] > 1 else case.name
        element = ElementTree.SubElement(
            suite, "testcase", classname=title, name=name, time=f"{case.seconds:.2f}"
        )
        attributes = {"message": case.lines[0]} if case.tag else {}
        output = ElementTree.SubElement(element, case.tag or "system-out", attributes)
        output.text = "\n".join(case.lines)
    counted = {"tests": "testcase", "failures": "failure", "errors": "error", "skipped": "skipped"}
    for attribute, tag in counted.items():
        suite.set(attribute, str(len(list(suite.iter(tag)))))
    ElementTree.indent(root)
    document = _NOT_XML.sub("\ufffd", ElementTree.tostring(root, encoding="unicode"))
    return f'<?xml version="1.0" encoding="UTF-8"?>\n{document}\n'
