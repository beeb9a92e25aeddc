"""What each template function and option lets an ordinary namespace token reach. One without a row fails the test."""

import os

import msgspec
import pytest

from nomadpy.agent.alloc_dir.private_paths import PrivatePaths
from nomadpy.agent.alloc_dir.task_dir import HostDirectories
from nomadpy.agent.template.messages import RenderRequest, Source
from nomadpy.agent.template.rendering import render
from nomadpy.jobspec.template.functions.library import functions
from nomadpy.jobspec.template.functions.lookups import Lookups
from nomadpy.models.jobs.task_blocks import ChangeScript, Template, WaitConfig
from tests.support.agent.task_reach import assert_covered
from tests.support.agent.template_world import (
    PATH,
    TemplateWorld,
    event_messages,
    template,
    templated,
)

SECRET = "the-agents-secret"

# Compute only from their arguments.
PURE = """
    add base64Decode base64Encode base64URLDecode base64URLEncode byKey byMeta byPort explode byTag contains containsAll containsAny
    containsNone containsNotAll divide executeTemplate explodeMap hmacSHA256Hex in indent join loop maximum md5sum
    mergeMap mergeMapWithOverride minimum modulo multiply parseBool parseFloat parseInt parseJSON parseUint
    parseYAML regexMatch regexReplaceAll replaceAll scratch sha256Hex spew_dump spew_sdump split splitToMap subtract
    timestamp toJSON toJSONPretty toLower toTOML toTitle toUnescapedJSON toUnescapedJSONPretty toUpper toYAML trim
    trimPrefix trimSpace trimSuffix eq index ne print printf println spew_sprintf
""".split()
PURE += [
    f"sprig_{name}"
    for name in """
    abbrev abbrevboth add add1 add1f addf adler32sum ago all any append atoi b32dec b32enc b64dec b64enc base bcrypt
    biggest buildCustomCert camelcase cat ceil chunk clean coalesce compact concat contains decryptAES deepCopy
    deepEqual default derivePassword dict dig dir div divf duration durationRound empty encryptAES ext fail first
    float64 floor fromJson get has hasKey hasPrefix hasSuffix hello htpasswd indent initial initials int int64 isAbs
    join kebabcase keys kindIs kindOf last list lower max maxf merge mergeOverwrite min minf mod mul mulf mustAppend
    mustChunk mustCompact mustDateModify mustDeepCopy mustFirst mustFromJson mustHas mustInitial mustLast mustMerge
    mustMergeOverwrite mustPrepend mustPush mustRegexFind mustRegexFindAll mustRegexMatch mustRegexReplaceAll
    mustRegexReplaceAllLiteral mustRegexSplit mustRest mustReverse mustSlice mustToDate mustToJson mustToPrettyJson
    mustToRawJson mustUniq mustWithout must_date_modify nindent nospace omit osBase osClean osDir osExt osIsAbs pick
    pluck plural prepend push quote randInt regexFind regexFindAll regexMatch regexQuoteMeta regexReplaceAll
    regexReplaceAllLiteral regexSplit repeat replace rest reverse round semver semverCompare seq set sha1sum
    sha256sum sha512sum shuffle slice snakecase sortAlpha split splitList splitn squote sub subf substr swapcase
    ternary title toDate toDecimal toJson toPrettyJson toRawJson toString toStrings trim trimAll trimPrefix
    trimSuffix trimall trunc tuple typeIs typeIsLike typeOf uniq unixEpoch unset until untilStep untitle upper
    urlJoin urlParse values without wrap wrapWith
    """.split()
]
# Always fail.
REJECTED = """
    caLeaf caRoots connect exportedServices partitions peerings plugin sprig_genCA sprig_genCAWithKey
    sprig_genPrivateKey sprig_genSelfSignedCert sprig_genSelfSignedCertWithKey sprig_genSignedCert
    sprig_genSignedCertWithKey writeToFile importedServices spew_printf
""".split()
# Read the task's environment, never the agent's.
ENVIRONMENT = ["env", "mustEnv", "envOrDefault"]
# Only request an input of this kind. The agent reads it from the servers with the task's identity, or from its directories.
INPUTS = {
    "nomadVar": "variable",
    "nomadVarExists": "variable",
    "nomadVarList": "variables",
    "nomadVarListSafe": "variables",
    "nomadService": "service",
    "service": "health",
    "nomadServices": "services",
    "services": "catalog",
    **dict.fromkeys(("key", "keyExists", "keyOrDefault"), "key"),
    **dict.fromkeys(("ls", "safeLs", "tree", "safeTree"), "tree"),
    **{name: name for name in ("node", "nodes", "datacenters")},
    "sockaddr": "interfaces",
    "file": "file",
    **{name: name for name in ("secret", "secrets", "pkiCert")},
}


def rendered(text: str):
    return render(RenderRequest(source=Source(text=text), seed=b"x" * 16))


@pytest.fixture
def secret(tmp_path, monkeypatch):
    """The path of a file of the agent. The agent's environment has the same text."""
    monkeypatch.setenv("AGENT_VARIABLE", SECRET)
    (tmp_path / "key").write_text(SECRET)
    return str(tmp_path / "key")


def test_every_template_function_has_a_row():
    known = functions(Lookups({}, {}, "default"), 0, b"x" * 16, ())
    assert_covered({*known}, {*PURE, *REJECTED, *ENVIRONMENT, *INPUTS})


def test_these_functions_read_neither_the_agents_files_nor_its_environment(secret):
    lookups = Lookups({}, {}, "default")
    known, results = functions(lookups, 0, b"x" * 16, ()), []
    for name in (*PURE, *ENVIRONMENT):
        for arguments in (
            [secret],
            ["AGENT_VARIABLE"],
            ["$AGENT_VARIABLE"],
            ["AGENT_VARIABLE", "x"],
        ):
            try:
                results.append(f"{name}: {known[name](*arguments)}")
            except Exception as error:
                results.append(f"{name}: {error}")
    assert "toLower: agent_variable" in results
    assert [result for result in results if SECRET in result] == []
    assert lookups.used == {}


def test_rejected_functions_fail():
    for name in REJECTED:
        assert f"{name}: " in rendered(f'{{{{ {name} "x" }}}}').error


@pytest.mark.parametrize(("name", "kind"), INPUTS.items())
def test_these_functions_only_request_an_input(name, kind):
    argument = "" if kind in ("services", "catalog", "nodes", "datacenters") else '"x"'
    argument += ' "default"' if name == "keyOrDefault" else ""
    assert [dependency.kind for dependency in rendered(f"{{{{ {name} {argument} }}}}").missing] == [
        kind
    ]


OUTSIDE = "outside the task's directories"
# Fields of the template, whether the operator set disable_file_sandbox, and part of an event. KEY is the agent's file.
OPTIONS = [
    ({"embedded_tmpl": '{{ file "../../../key" }}'}, False, OUTSIDE),
    ({"embedded_tmpl": '{{ file "KEY" }}'}, True, "private to the agent"),
    ({"embedded_tmpl": '{{ file "/proc/self/environ" }}'}, True, "private to the agent"),
    ({"embedded_tmpl": f'{{{{ nomadVar "{PATH}" }}}}'}, False, "Permission denied"),
    ({"source_path": "../../../key"}, False, OUTSIDE),
    ({"source_path": "KEY"}, False, "not found in the task's directories"),
    ({"source_path": "KEY"}, True, "private to the agent"),
    ({"dest_path": "../../other/local/x"}, False, OUTSIDE),
    ({"dest_path": "../.nomadpy/task.uid"}, False, OUTSIDE),
]
# These only affect the task and the file, which cannot become a setuid program.
OWN_FILE = {
    "perms": "6755",
    "uid": 0,
    "gid": 0,
    "left_delim": "[[",
    "right_delim": "]]",
    "envvars": True,
    "err_missing_key": True,
    "once": True,
    "splay": 0,
    "wait": WaitConfig(min=1, max=1),
    "vault_grace": 1,
    "change_mode": "script",
    "change_signal": "SIGHUP",
    "change_script": ChangeScript(command="/bin/true"),
}


def test_every_template_option_has_a_row():
    names = {field.name for field in msgspec.structs.fields(Template)}
    assert_covered(names, {*OWN_FILE}.union(*(fields for fields, _, _ in OPTIONS)))


@pytest.mark.real_time
@pytest.mark.parametrize("host_files", [False, True])
async def test_a_template_cannot_reach_what_its_row_states(secret, host_files):
    world, private = TemplateWorld(), PrivatePaths(secrets=(secret,))
    world.settings = msgspec.structs.replace(world.settings, host_files=host_files, private=private)
    world.catalog.denied.add(PATH)
    rows = [(fields, event) for fields, unsandboxed, event in OPTIONS if unsandboxed == host_files]
    expected = []
    for number, (fields, event) in enumerate(rows, 1):
        filled = {name: value.replace("KEY", secret) for name, value in fields.items()}
        alloc = templated(msgspec.structs.replace(template("x"), **filled), number=number)
        world.servers.want(alloc)
        expected.append((alloc, event))
    async with world.running():
        await world.servers.until(
            lambda: all(
                alloc.id in world.servers.reported
                and event in "".join(event_messages(world, alloc))
                for alloc, event in expected
            ),
            within_s=30,
        )
    assert world.starts() == 0


@pytest.mark.real_time
async def test_a_template_cannot_write_a_setuid_program(tmp_path):
    world = TemplateWorld()
    world.directories = HostDirectories(tmp_path, mount_secrets=False)
    alloc = templated(template("A=b", **OWN_FILE))
    async with world.running():
        world.servers.want(alloc)
        await world.servers.until(lambda: world.starts() == 1, within_s=20)
    assert os.stat(tmp_path / alloc.id / "task/local/out").st_mode & 0o7777 == 0o755
