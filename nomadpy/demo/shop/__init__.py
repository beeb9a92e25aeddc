"""The programs of the demo's shop. Each runs as a task of the job with the same name in jobs/.

    loadgen --> web --> api --> cache <-- worker
                         ^
            sales-report, send-invoice

They use only the standard library, so that they start quickly and stay small. Calls go through the service proxy.
"""
