# What the task "scaler" needs where the cluster has access control.
namespace "default" {
  capabilities = ["read-job-scaling", "scale-job"]
}
