"""Every form in nomadpy/ui/src/forms.ts changes exactly the object that it shows, or nothing.

Each test reads the whole cluster through the API before and after. A form's object is in the namespace `team`, and has a
twin with the same name in `default`.
"""

import contextlib
import dataclasses
import itertools
import os
import re
from pathlib import Path

import pytest
from playwright.sync_api import expect

from nomadpy.api_client.roles import ROLE_POLICIES
from nomadpy.demo.dockerd import find_or_start
from tests.support.registry import running_registry
from tests.support.ui.accessibility import check_appearance
from tests.support.ui.form_cases import CASES, EXISTS, MINE, Target, read_state
from tests.support.waiting import wait

SOURCE = Path(__file__).parents[2] / "nomadpy/ui/src"
FORMS = re.findall(r'^  "([a-z-]+)",$', (SOURCE / "forms.ts").read_text(), re.MULTILINE)
SCREENSHOTS = bool(os.environ.get("NOMADPY_SCREENSHOTS"))
SLOW_MS = 120_000
READ_VALUES = """form => [...form.querySelectorAll("input, textarea, select, .cm-content")].map(
    (field) => field.type === "checkbox" ? field.checked : field.value ?? field.innerText)"""
NAVIGATE = """address => {
    const link = document.body.appendChild(Object.assign(document.createElement("a"), {href: address}));
    link.click();
    link.remove();
}"""

_numbers = itertools.count(100)


def for_each_form(test):
    """CI runs a rotating share of these. The forms that need containers or replace the cluster's state are in the long tests."""
    parameters = [
        pytest.param(name, marks=pytest.mark.long)
        if name.startswith(("application-", "file-", "snapshot-"))
        else name
        for name in FORMS
    ]
    for mark in (
        pytest.mark.parametrize("name", parameters),
        pytest.mark.real_time,
        pytest.mark.slow,
        pytest.mark.rotating(11),
        pytest.mark.usefixtures("docker"),
    ):
        test = mark(test)
    return test


def test_every_form_has_a_case():
    assert len(FORMS) > 30
    assert set(FORMS) == set(CASES)


def test_only_the_shared_form_submits_input():
    """The types require every use of the shared form to have a name in forms.ts. The other forms write nothing to the cluster."""
    files = {
        path.relative_to(SOURCE).as_posix()
        for path in SOURCE.rglob("*.tsx")
        if re.search(r"<form\b", path.read_text())
    }
    assert files == {
        "components/form.tsx",
        "pages/allocation/terminal.tsx",
        "pages/network/index.tsx",
        "pages/sign-in/index.tsx",
    }


@pytest.fixture(scope="module")
def docker(tmp_path_factory):
    """The application forms deploy containers, so the stage's agent needs Docker."""
    daemon = find_or_start(tmp_path_factory.mktemp("docker"))
    with contextlib.closing(daemon), pytest.MonkeyPatch.context() as patch:
        patch.setenv("DOCKER_HOST", daemon.endpoint)
        yield


@pytest.fixture(scope="module")
def tokens(stage):
    """The secrets of an administrator, and of a teammate and a viewer whose only namespace is `team`."""
    api = stage.api
    for job_id in ("web", "behind"):
        api.delete(f"/v1/job/{job_id}", purge="true")
    api.put("/v1/namespace/team", {"Name": "team"})
    keys = 'namespace NAME {\nkv {\npath "*" { capabilities = ["list", "read", "write"] }\n}\n}'
    readable = (
        'namespace NAME {\nvariables {\npath "*" { capabilities = ["list", "read"] }\n}\n'
        'kv {\npath "*" { capabilities = ["list", "read"] }\n}\n}'
    )
    secrets = {"admin": api.token}
    for holder, role, extra in (("teammate", "deployer", keys), ("viewer", "viewer", readable)):
        policies = {holder: ROLE_POLICIES[role], f"{holder}-data": extra}
        for name, rules in policies.items():
            api.put(
                f"/v1/acl/policy/{name}", {"Name": name, "Rules": rules.replace("NAME", '"team"')}
            )
        token = api.put("/v1/acl/token", {"Type": "client", "Policies": list(policies)})
        secrets[holder] = token["SecretID"]
    return secrets


@pytest.fixture(scope="module")
def image():
    with running_registry() as registry:
        registry.publish("app:1", 1)
        yield f"{registry.host}/app:1"


class Session:
    """One test's work with one form."""

    def __init__(self, name, target, page, tokens):
        self.case = CASES[name]
        self.is_new = name.endswith("-new")
        self.target = target
        self.page = page
        self.form = page.locator(f'[data-form="{name}"]')
        self.questions = []
        self.errors = []
        self.agrees_to_discard = True
        self._tokens = tokens
        self._before = {}
        page.on("dialog", self._answer)
        page.on("pageerror", self._record)
        self.case.intercept(page)
        self.case.prepare(target)
        self.sign_in("admin")

    def close(self):
        self.agrees_to_discard = True
        self.page.evaluate(NAVIGATE, "/ui/settings/tokens")
        self.page.remove_listener("dialog", self._answer)
        self.page.remove_listener("pageerror", self._record)
        self.page.unroute_all()

    def sign_in(self, holder):
        """Use a token from the next page load. Only the administrator selects a namespace."""
        stored = {
            "nomadpy.token": self._tokens[holder],
            "nomadpy.namespace": "team" if holder == "admin" else "*",
        }
        self.page.evaluate("stored => void Object.assign(sessionStorage, stored)", stored)

    def _record(self, error):
        self.errors.append(str(error))

    def _answer(self, dialog):
        if dialog.type == "confirm":
            self.questions.append(dialog.message)
        if self.agrees_to_discard:
            dialog.accept()
        else:
            dialog.dismiss()

    def create_objects(self):
        """Create the twin, and the object itself unless the form is for a new one."""
        if self.case.is_namespaced:
            self.case.write(dataclasses.replace(self.target, namespace="default"), "twin")
        if not self.is_new:
            self.case.write(self.target, "original")

    def address(self, target=None):
        target = target or self.target
        return f"{target.stage.address}/ui{target.text(self.case.page)}"

    def button(self, target=None):
        label = (target or self.target).text(self.case.button)
        main = self.page.get_by_role("main")
        options = {"name": label, "exact": True}
        return main.get_by_role("button", **options).or_(main.get_by_role("link", **options))

    def open(self, target=None):
        """Open the form from its page, and return its initial values."""
        self.button(target).click()
        self.form.locator("input, textarea, .cm-content").first.wait_for()
        expect(self.form.locator(".loading")).to_have_count(0)
        return self.values()

    def start(self):
        self.page.goto(self.address())
        initial = self.open()
        self.fill()
        assert self.values() != initial
        self.remember()
        return initial

    def values(self):
        return self.form.evaluate(READ_VALUES)

    def fill(self):
        fields = self.case.fields(self.target) if callable(self.case.fields) else self.case.fields
        for label, value in fields.items():
            field = self.form.get_by_label(re.compile(rf"^\s*{re.escape(label)}(?!space)")).first
            if isinstance(value, bool):
                field.set_checked(value)
            elif isinstance(value, Path):
                field.set_input_files(value)
            elif field.evaluate("field => field.tagName") == "SELECT":
                field.select_option(value)
            else:
                field.fill(self.target.name.join(re.split(r"\bNAME\b", value)))

    def press(self, *labels):
        for label in labels:
            forms = self.page.locator("form, [data-form]")
            forms.get_by_role("button", name=label, exact=True).last.click(timeout=SLOW_MS)

    def alert(self):
        return self.page.get_by_role("alert").last

    def remember(self):
        self._before = read_state(self.target.stage.api)

    def changed(self):
        after = read_state(self.target.stage.api)
        return {key for key in self._before | after if self._before.get(key) != after.get(key)}

    def submit_and_check(self, labels=None):
        """Submit the form, and check that it changes its own object and no other."""
        if self.case.changes is None:
            return
        self.press(*(labels or self.case.submit))
        expect(self.form).to_have_count(0, timeout=SLOW_MS)
        if self.case.changes:
            wait(lambda: self.case.changes in {kind for kind, _, _ in self.changed()}, seconds=60)
        changed = self.changed()
        namespace = "team" if self.case.is_namespaced else ""
        own = "stage" if self.case.changes == "node" else self.target.name
        assert {key for key in changed if key[1] != namespace or own not in key[2]} == set()
        # Only an application consists of several objects.
        if not self.case.page.startswith("/applications"):
            assert len(changed) == 1


@pytest.fixture(scope="module")
def tab(stage, browser):
    """One tab for all tests, because starting one takes longer than most of them."""
    with browser.new_context() as context:
        context.set_default_timeout(SLOW_MS)
        page = context.new_page()
        page.goto(stage.at("/settings/tokens"))
        yield page


@pytest.fixture
def session(request, name, stage, tokens, tab, tmp_path):
    needs_image = CASES[name].page.startswith("/applications")
    image = request.getfixturevalue("image") if needs_image else ""
    target = Target(stage, f"n{next(_numbers)}x", "team", tmp_path, image)
    with contextlib.closing(Session(name, target, tab, tokens)) as opened:
        yield opened
    _clean_up(stage)
    assert opened.errors == []


def _clean_up(stage):
    """Remove whatever could change during a later test."""
    api = stage.api
    for row in api.get("/v1/jobs", namespace="*"):
        api.delete(f"/v1/job/{row['ID']}", namespace=row["Namespace"], purge="true")
    for row in api.get("/v1/alerts/channels", namespace="*"):
        api.delete(f"/v1/alerts/channel/{row['Name']}", namespace=row["Namespace"])
    api.put(f"/v1/node/{stage.names['node']}/drain", {"DrainSpec": None, "MarkEligible": True})


@for_each_form
def test_a_name_that_exists_is_never_replaced(session, name):
    """A new object's name may be in use in its own namespace, and any object's name in another one."""
    session.create_objects()
    if session.is_new:
        session.case.write(session.target, "original")
    session.start()
    if SCREENSHOTS:
        check_appearance(session.page, f"form-{name}")
    if session.case.conflict != EXISTS:
        session.submit_and_check()
        return
    session.press(*session.case.submit[: 2 if name == "silence-new" else 1])
    expect(session.alert()).to_contain_text(EXISTS, timeout=SLOW_MS)
    assert session.changed() == set()


@for_each_form
def test_a_concurrent_change_is_never_overwritten_unseen(session, name):
    case = session.case
    session.create_objects()
    session.start()
    draft = session.values()
    # The change comes at the last moment, after any plan.
    session.press(*case.submit[:-1])
    if len(case.submit) > 1:
        session.page.get_by_role("button", name=case.submit[-1], exact=True).wait_for(
            timeout=SLOW_MS
        )
    case.write(session.target, "theirs")
    session.remember()
    if case.conflict is None:
        assert session.values() == draft
        session.submit_and_check(case.submit[-1:])
        return
    session.press(case.submit[-1])
    expect(session.alert()).to_contain_text(
        re.compile("Not saved|No changes|exists"), timeout=SLOW_MS
    )
    if case.submit[-1] == "Deploy":
        session.page.get_by_role("dialog").get_by_role("button", name="Cancel").click()
        session.press(case.submit[0])
    shown = session.form if name == "job-edit" else session.alert()
    expect(shown).to_contain_text(case.conflict, timeout=SLOW_MS)
    if case.is_secret:
        expect(session.alert()).not_to_contain_text("theirs")
    assert session.changed() == set()
    if SCREENSHOTS or name == "policy-edit":
        check_appearance(session.page, f"conflict-{name}")
    if not session.is_new:
        assert any(MINE in str(value) or value in draft for value in session.values())
        session.submit_and_check(case.submit[-1:] if name == "job-edit" else None)


@for_each_form
def test_a_draft_does_not_follow_to_another_object(session):
    page = session.page
    other = dataclasses.replace(session.target, name=session.target.name.replace("x", "y"))
    session.case.prepare(other)
    session.case.write(other, "other")
    if not session.is_new:
        session.case.write(session.target, "original")
    page.goto(session.address(other))
    others_values = session.open(other)
    page.goto(session.address(other))
    session.button(other).wait_for()
    # Objects that share a list page need another page between them in the history.
    is_same_page = session.address(other) == session.address()
    if is_same_page:
        page.evaluate(NAVIGATE, "/ui/dependencies")
        page.get_by_role("heading", name="Dependencies").wait_for()
    page.evaluate(NAVIGATE, session.address())
    session.open()
    session.fill()
    draft = session.values()
    session.remember()

    session.agrees_to_discard = False
    with page.expect_event("dialog"):
        page.evaluate("history.back()")
    assert session.values() == draft
    assert MINE not in page.evaluate(
        "JSON.stringify([sessionStorage, localStorage, history.state])"
    )

    session.agrees_to_discard = True
    page.evaluate("history.back()")
    expect(session.form).to_have_count(0)
    if is_same_page:
        page.evaluate(NAVIGATE, session.address(other))
    assert session.questions == ["Discard your unsaved changes?"] * 2
    assert session.open(other) == others_values
    assert session.changed() == set()


@for_each_form
def test_a_canceled_form_reopens_without_its_draft(session, name):
    if not session.is_new:
        session.case.write(session.target, "original")
    initial = session.start()
    if name in ("job-new", "application-new"):
        session.page.locator(".above").click()
        assert len(session.questions) == 1
    else:
        session.press("Cancel")
    expect(session.form).to_have_count(0)
    assert session.open() == initial
    assert session.changed() == set()


@for_each_form
def test_a_token_with_one_namespace_works_there_and_sees_nothing_forbidden(session):
    page = session.page
    session.create_objects()
    session.sign_in("teammate")
    if session.case.is_namespaced:
        session.start()
        # The form, its dialog or its page names the namespace.
        is_dialog = page.get_by_role("dialog").count() > 0
        expect(page.get_by_role("dialog" if is_dialog else "main")).to_contain_text("team")
        session.submit_and_check()
        session.sign_in("viewer")
    page.goto(session.address())
    page.locator("h1").wait_for()
    expect(page.locator(".loading")).to_have_count(0, timeout=SLOW_MS)
    expect(session.button()).to_have_count(0)
