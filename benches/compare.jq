# The cells of the tables of `compare`. The input is the list of a row's runs, of all stores and rounds.

def median: sort | .[length / 2 | floor];
def decimals($scale): . * $scale | round / $scale;
def short: if . < 10000 then "\(round)" else "\(. / 1000 | round)k" end;
def line($row): "| \([$row, .[]] | join(" | ")) |";

def runs($name): map(select(.name == $name));
def present($name): select(runs($name) != []) | $name;

# The median throughput, with the busiest server's CPU time per operation.
def rate($name):
  runs($name)
  | if . == [] then "" else
      "\(map(.throughput_per_s) | median | short) (\(map(.cpu.busiest_server.us_per_operation) | median | decimals(10)))"
    end;

# The median and the range of the rounds' ratios. `best` picks the rival from the two, which are sorted by their medians.
def ratio($name; figure; best):
  [(runs($name) | map(figure)), ([runs("redis", "valkey") | map(figure)] | sort_by(median) | best)]
  | transpose
  | map(.[0] / .[1] | decimals(100))
  | "\(median) (\(min) to \(max))";

def throughput_ratio($name): ratio($name; .throughput_per_s; last);
def latency_ratio($quantile; $kind): ratio("ramkeep"; .latency_us[$kind][$quantile]; first);

# Two cells, for reads and for writes.
def latencies:
  (map(.latency_us.read), map(.latency_us.write)) | [map(.p50), map(.p99), map(.p999) | median | round] | join(" / ");

def client_cpu: map(.cpu.bench.us_per_operation) | median | round;
