package example;

import com.fasterxml.jackson.core.JsonGenerator;
import com.fasterxml.jackson.core.JsonParser;
import com.fasterxml.jackson.databind.DeserializationContext;
import com.fasterxml.jackson.databind.JsonDeserializer;
import com.fasterxml.jackson.databind.deser.DeserializationProblemHandler;
import java.io.IOException;
import org.openapitools.client.ApiClient;

/** Configures a generated client for any machine. */
public final class Clients {
    public static ApiClient connect(String url) {
        var client = new ApiClient();
        client.updateBaseUri(url);
        // A node refuses decimals with an exponent.
        var json = client.getObjectMapper().enable(JsonGenerator.Feature.WRITE_BIGDECIMAL_AS_PLAIN);
        return client.setObjectMapper(json.addHandler(new StrictCases()));
    }

    /** Tells the cases of a variant apart by their names. Records still ignore the fields that an upgrade adds. */
    private static final class StrictCases extends DeserializationProblemHandler {
        @Override
        public boolean handleUnknownProperty(
                DeserializationContext context, JsonParser parser, JsonDeserializer<?> reader, Object bean, String name)
                throws IOException {
            if (bean.getClass().getSimpleName().matches(".*OneOf\\d*")) throw new IOException("another case: " + name);
            return false;
        }
    }
}
