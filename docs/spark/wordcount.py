"""Print how often each word occurs. Arguments: a path or URL that all nodes can read, and the number of partitions."""

import operator
import sys

from pyspark import SparkContext

with SparkContext(appName="wordcount") as spark:
    words = spark.textFile(sys.argv[1], int(sys.argv[2])).flatMap(str.split)
    counts = words.map(lambda word: (word, 1)).reduceByKey(operator.add, 4)
    for word, count in sorted(counts.collect()):
        print(f"{word}\t{count}")
