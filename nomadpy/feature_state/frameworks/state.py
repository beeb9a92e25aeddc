"""The state module of Mesos frameworks."""

from nomadpy.feature_state.frameworks import framework_tasks, handlers, schema
from nomadpy.models.scheduling.plan import Plan
from nomadpy.state.engine.modules import Hooks, StateModule, handlers_in, tables_in
from nomadpy.state.reads import Reads


def _launch_refusal(reads: Reads, plan: Plan) -> str:
    task_ids = [task.status.task_id for task in plan.tasks]
    return framework_tasks.refusal(reads, plan.tasks[0].framework, task_ids)


STATE = StateModule(
    tables=tables_in(schema),
    handlers=handlers_in(handlers),
    hooks=Hooks(
        followers=(framework_tasks.follow,),
        on_launch=(framework_tasks.add,),
        launch_refusals=(_launch_refusal,),
    ),
)
