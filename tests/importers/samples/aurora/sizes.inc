SMALL = Resources(cpu = 0.05, ram = 32*MB, disk = 8*MB)
