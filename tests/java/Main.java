package example;

import com.fasterxml.jackson.databind.JsonNode;
import java.io.File;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import org.openapitools.client.api.CommandsApi;
import org.openapitools.client.api.QueriesApi;

/** Passes each case through the generated classes to a node and back, and writes the answers to a file. */
public final class Main {
    public static void main(String[] arguments) throws Exception {
        var client = Clients.connect(arguments[0]);
        var json = client.getObjectMapper();
        var apis = List.of(new CommandsApi(client), new QueriesApi(client));
        var answers = json.createArrayNode();
        for (JsonNode each : json.readTree(new File("cases.json"))) {
            String name = each.get("function").asText().replace("-", "");
            for (Object api : apis) {
                var method = Arrays.stream(api.getClass().getMethods())
                    .filter(it -> it.getName().equalsIgnoreCase(name)).findAny().orElse(null);
                if (method == null) continue;
                try {
                    var values = new Object[method.getParameterCount()];
                    for (int at = 0; at < values.length; at++) {
                        Class<?> type = method.getParameterTypes()[at];
                        if (type == Map.class) values[at] = Map.of();
                        if (!type.getName().endsWith("Request")) continue;
                        values[at] = json.readValue("{\"value\":" + each.get("output").asText() + "}", type);
                    }
                    answers.add(json.writeValueAsString(method.invoke(api, values)));
                } catch (Exception failure) {
                    answers.add(json.writeValueAsString(failure + " " + failure.getCause()));
                }
            }
        }
        String largest = Long.toUnsignedString(-1);
        if (!largest.equals(new QueriesApi(client).echoWordsByGet(largest, "local", 1L))) throw new AssertionError();
        json.writeValue(new File("answers.json"), answers);
    }
}
