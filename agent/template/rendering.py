"""Render one template. Pure: all inputs are in the request.

Only the renderer process and tests import this module, because the template engine takes 250 ms to load.
"""

from nomadpy.agent.template import failures
from nomadpy.agent.template.messages import Rendered, RenderRequest
from nomadpy.jobspec.template import limits
from nomadpy.jobspec.template.engine import (
    ExecutionBudget,
    SandboxPolicy,
    Template,
    TemplateExecutionError,
    TemplateSyntaxError,
)
from nomadpy.jobspec.template.functions.builtins import NoData
from nomadpy.jobspec.template.functions.library import functions
from nomadpy.jobspec.template.functions.lookups import Lookups
from nomadpy.jobspec.template.functions.scratch import METHODS, in_parentheses
from nomadpy.jobspec.template.functions.text import to_bytes
from nomadpy.jobspec.template.inputs import TemplateError

_SECRET_KINDS = ("variable", "file", "key", "tree", "secret", "pkiCert")
_PUBLIC_NAMES = ("node.", "attr.", "meta.")


def render(request: RenderRequest) -> Rendered:
    """Template errors are returned in the result. Only MemoryError is raised."""
    lookups = Lookups(
        dict(request.known),
        request.environment,
        request.namespace,
        strict=request.source.strict,
    )
    output, error, call = "", "", failures.FailedCall()
    try:
        output = _template(request, lookups, call).render(NoData())
    except TemplateSyntaxError as cause:
        error = failures.syntax_error(cause)
    except (TemplateExecutionError, TemplateError, RecursionError) as cause:
        has_secrets = any(used.kind in _SECRET_KINDS for used in lookups.used) or any(
            not name.startswith(_PUBLIC_NAMES) for name in lookups.names
        )
        error = failures.execution_error(cause, call, request.source.text, has_secrets=has_secrets)
    if lookups.missing:
        # The failure may only be due to the missing inputs.
        error = ""
    return Rendered(
        output=b"" if error else to_bytes(output),
        error=error,
        used=sorted(lookups.used),
        missing=sorted(lookups.missing),
        names=sorted(lookups.names),
    )


def _template(request: RenderRequest, lookups: Lookups, call: failures.FailedCall) -> Template:
    source = request.source
    known = call.watch(
        functions(lookups, request.now_ns, request.seed, request.denied), source.text
    )
    budget = ExecutionBudget(
        max_output_chars=limits.MAX_OUTPUT,
        max_iterations=limits.MAX_ITERATIONS,
        max_template_depth=limits.MAX_DEPTH,
        max_function_calls=limits.MAX_CALLS,
    )
    # Without a policy a template could call the methods of Python's values, and through them anything.
    policy = SandboxPolicy(
        allow_functions=known,
        allow_methods=METHODS,
        allow_context_capabilities=("templates",),
        allow_custom_lookup=True,
        max_template_chars=limits.MAX_SOURCE,
        default_budget=budget,
    )
    left, right = source.left or "{{", source.right or "}}"
    try:
        return Template(
            in_parentheses(source.text, left, right),
            delimiters=(left, right),
            functions=known,
            missing_key="error" if source.strict else "zero",
            sandbox=policy,
        )
    except ValueError as cause:
        if type(cause) is ValueError:
            raise TemplateError(limits.HUGE_NUMBER) from cause
        raise
